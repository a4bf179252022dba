//! When the backups of deleted volumes make room for those of live ones.

use super::*;

type Change = fn(&mut Fixture);

const MIB: u64 = 1 << 20;

/// Returns a cluster in which `v` and then `u` were deleted, and `live` remains. Each has a backup of 100 MiB on node
/// `b`. `change` runs while all of them exist.
fn with_deleted_volumes(change: Change) -> Fixture {
    let mut fixture = Fixture::new("");
    fixture.cluster.has_default_backups = true;
    fixture.cluster.nodes.truncate(2);
    fixture.bytes = 100 * MIB;
    fixture.add("u", "");
    fixture.add("live", "");
    fixture.after(0);
    change(&mut fixture);

    for name in ["v", "u"] {
        fixture.after(1);
        fixture.cluster.volumes.remove(name);
        fixture.after(0);
    }
    fixture
}

/// Lets the backup of `live` fail after the volume has grown by `growth` MiB.
fn fail(fixture: &mut Fixture, growth: u64, error: impl std::fmt::Display) {
    let record = fixture.cluster.records.get_mut("live").unwrap();
    record.usage = Some(Usage { bytes: (100 + growth) * MIB, ..Usage::default() });

    let repository = record.targets[0].repository();
    let task = Task::Backup { location: repository.location.clone(), pin: None, requests: 0 };
    let backup = fixture.cluster.assign(Some("a"), task, "live", Some(repository));
    fixture.save(fixture.cluster.apply(&backup, &Report::failed(error)));
}

fn left(left_mebibytes: u64) -> ShareExceeded {
    ShareExceeded { left_mebibytes }
}

fn remaining(fixture: &Fixture) -> Vec<&str> {
    fixture.cluster.records.keys().map(String::as_str).collect()
}

#[test]
fn each_failure_removes_the_backups_of_the_earliest_deleted_volume() {
    let mut fixture = with_deleted_volumes(|_| {});

    for expected in [&["live", "u"][..], &["live"]] {
        fail(&mut fixture, 50, left(0));
        assert_eq!(fixture.after(0), ["Destroy node b"]);
        assert_eq!(remaining(&fixture), expected);
    }

    assert_eq!(fixture.after(30), ["Backup node b"]);
    assert_eq!(fixture.cluster.unprotected("live"), None);
}

#[test]
fn nothing_is_removed_unless_that_makes_the_backup_fit() {
    for (growth, error, is_removed) in [
        (0, left(3).to_string(), true),
        (250, left(60).to_string(), true),
        (250, left(40).to_string(), false),
        (50, "it did not respond".to_owned(), false),
    ] {
        let mut fixture = with_deleted_volumes(|_| {});
        fail(&mut fixture, growth, &error);
        fixture.after(0);

        assert_eq!(!remaining(&fixture).contains(&"v"), is_removed, "{growth}: {error}");
    }
}

#[test]
fn old_failure_removes_nothing() {
    let mut fixture = with_deleted_volumes(|_| {});
    fail(&mut fixture, 50, left(0));
    fixture.cluster.nodes[0].down_for = Some(0);

    assert_eq!(fixture.after(HOUR), NOTHING);
}

#[test]
fn requested_backups_and_snapshots_never_make_room() {
    let cases: [(&str, Change); 5] = [
        ("a schedule", |fixture| fixture.volume().claim = Some(parameters("backup=peer"))),
        ("a manual backup", |fixture| fixture.request(&Action::BackUp)),
        ("a retained snapshot", |fixture| {
            fixture.set_contents("p", &[PinState::Pending]);
            fixture.set_contents("p", &[]);
        }),
        ("unknown settings", |fixture| {
            fixture.volume().claim = None;
            fixture.cluster.records.get_mut("v").unwrap().last_seen.claim = None;
        }),
        ("backups that were turned off", |fixture| fixture.volume().claim = Some(parameters("backup=none"))),
    ];

    for (case, change) in cases {
        let mut fixture = with_deleted_volumes(change);
        for _ in 0..2 {
            fail(&mut fixture, 50, left(0));
            fixture.after(0);
        }

        assert_eq!(remaining(&fixture), ["live", "v"], "{case}");
    }
}
