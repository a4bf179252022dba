//! Automatic backups, verification and repair.

use std::collections::BTreeSet;

use super::*;
use crate::values::MINUTE;

fn in_new_cluster(settings: &str) -> Fixture {
    let mut fixture = Fixture::new(settings);
    fixture.cluster.has_default_backups = true;
    fixture
}

fn next_task(fixture: &Fixture) -> Assignment {
    match fixture.cluster.next("v", Lane::Main, &OnNodeB) {
        Step::Run(assignment) => *assignment,
        other => panic!("no task is due: {other:?}"),
    }
}

#[test]
fn only_new_clusters_back_up_by_default_and_only_within_the_site() {
    for (mut fixture, backup) in [
        (in_new_cluster(""), Some("Backup node b")),
        (in_new_cluster("backup=peer"), Some("Backup node c")),
        (in_new_cluster("backup=none"), None),
        (Fixture::new(""), None),
        (Fixture::new("backup=auto"), Some("Backup node b")),
    ] {
        assert_eq!(fixture.after(0).first().map(String::as_str), backup);
        assert_eq!(fixture.cluster.unprotected("v").is_none(), backup.is_some());
    }
}

#[test]
fn volume_outside_the_limits_is_unprotected_but_no_problem() {
    let mut alone = in_new_cluster("");
    alone.cluster.nodes.remove(1);
    let mut too_large = in_new_cluster("");
    too_large.failing = Some("Backup");

    for mut fixture in [alone, too_large] {
        fixture.after(0);
        assert_contains(&fixture.cluster.unprotected("v").unwrap(), "local.mesh.dev/backup");
        assert_eq!(fixture.problems(), "");
    }
}

#[test]
fn automatic_backup_has_binding_limits() {
    let mut fixture = in_new_cluster("");
    fixture.after(0);
    fixture.cluster.now += HOUR;

    let options = next_task(&fixture).parts.remove(0).subject.backup;
    assert_eq!((options.max_pause_millis, options.may_pause_longer), (2000, false));
    assert!(options.automatic_bytes.is_some());
}

#[test]
fn young_volume_is_backed_up_at_growing_intervals() {
    let mut fixture = in_new_cluster("");
    fixture.after(0);

    let minutes: Vec<i64> = (1..=130).filter(|_| fixture.after(MINUTE).contains(&"Backup node b".into())).collect();
    assert_eq!(minutes, [1, 2, 4, 8, 16, 32, 64, 124]);
}

#[test]
fn every_slice_on_a_peer_is_read_within_a_month() {
    for (days_between_checks, is_deleted) in [(1, false), (5, false), (1, true)] {
        let mut fixture = Fixture::new("backup=peer backup-interval=365d");
        fixture.cluster.settings.keep_deleted = 365 * DAY;
        fixture.after(0);
        if is_deleted {
            fixture.cluster.volumes.clear();
        }

        fixture.slices.clear();
        for _ in 0..30 / days_between_checks {
            fixture.after(days_between_checks * DAY);
        }
        assert_eq!(fixture.slices, BTreeSet::from_iter(0..SLICES));
    }
}

#[test]
fn damage_is_a_problem_until_a_backup_has_repaired_it() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.after(0);
    let first = fixture.record().targets[0].backups[0].id.clone();

    fixture.request(&Action::Verify);
    let damaged = Report { is_damaged: true, ..Report::failed("bad pack") };
    fixture.save(fixture.cluster.apply(&next_task(&fixture), &damaged));
    assert_contains(&fixture.problems(), "are damaged");

    let backup = next_task(&fixture);
    assert!(backup.parts[0].subject.backup.needs_repair);
    let mut report = fixture.run(&backup, &mut Vec::new());
    report.repaired.insert("v".into(), vec![first]);
    fixture.save(fixture.cluster.apply(&backup, &report));

    assert_eq!(fixture.after(1), NOTHING, "a partly readable backup stays");
    assert_contains(&fixture.problems(), "1 of the backups on node c incomplete");

    fixture.request(&Action::Accept);
    assert_eq!(fixture.after(1), ["Forget node c"]);
    assert_eq!(fixture.problems(), "");
}
