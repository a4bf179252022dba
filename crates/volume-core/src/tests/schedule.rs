//! When backups are taken, and what counts as a problem.

use super::*;

#[test]
fn backs_up_to_another_site_on_schedule_and_verifies_daily() {
    let mut fixture = Fixture::new("backup=peer");

    assert_eq!(fixture.after(0), ["Backup node c", "Verify node c"]);
    assert_eq!(fixture.after(HOUR - 1), NOTHING);
    assert_eq!(fixture.after(1), ["Backup node c"]);
    assert_eq!(fixture.after(DAY), ["Backup node c", "Verify node c"]);

    fixture.cluster.now -= 2 * DAY;
    assert_eq!(fixture.after(0), ["Backup node c", "Verify node c"], "a clock that is set back stops nothing");
    assert_eq!(fixture.record().last_backup(), Some(fixture.cluster.now));
    assert_eq!(fixture.problems(), "");
}

#[test]
fn failures_back_off_and_are_problems() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.failing = Some("Backup");
    assert_eq!(fixture.after(0), ["Backup node c"]);
    assert_eq!(fixture.after(30), ["Backup node c"]);

    fixture.failing = None;
    assert_eq!(fixture.after(59), NOTHING);
    assert_eq!(fixture.problems(), "the last backup to node c failed: full");
    assert_eq!(fixture.after(1).len(), 2);

    fixture.cluster.now += 3 * HOUR;
    assert_contains(&fixture.problems(), "there has been no backup to node c since 1972");
}

#[test]
fn new_hook_makes_a_backup_due() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.after(0);

    fixture.start_pod(true);
    assert_eq!([fixture.after(1), fixture.after(1)].concat(), ["Backup node c"]);
}

#[test]
fn dump_is_not_taken_without_its_hook() {
    let mut fixture = Fixture::new("backup=peer backup-path=dump");
    fixture.start_pod(true);
    fixture.after(0);

    fixture.stop_pod();
    assert_eq!(fixture.hours(3), NOTHING);
    assert_contains(&fixture.problems(), "no pod is running the hook");
}

#[test]
fn companion_without_backups_is_a_problem_unless_that_is_explicit() {
    for (settings, is_problem) in [("", true), ("backup=none", false), ("backup=s3", false)] {
        let mut fixture = Fixture::new("backup=peer");
        fixture.add("w", settings);
        fixture.start_pod(false);
        fixture.after(0);

        assert_eq!(fixture.problems().contains("also uses w"), is_problem, "{settings}");
    }
}

#[test]
fn backups_are_not_ok_while_one_machine_has_their_key() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.cluster.keys.is_redundant = false;
    fixture.after(0);

    assert_contains(&fixture.problems(), "`mesh backup key`");
}

#[test]
fn vanished_backups_are_reported_and_replaced() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.hours(2);

    fixture.repositories.clear();
    fixture.save(fixture.cluster.observe("c", &survey::Survey::default()));
    assert_eq!(fixture.after(1), ["Backup node c"]);
    assert_contains(&fixture.problems(), "2 backups have vanished from node c");

    fixture.request(&Action::Accept);
    assert_eq!(fixture.problems(), "");
}

#[test]
fn advice_for_a_deleted_claim_names_its_volume() {
    let mut fixture = Fixture::new("backup=peer");
    let record = fixture.cluster.records.get_mut("v").unwrap();
    record.namespace = "shop".into();
    record.claim = "data".into();

    fixture.hours(2);
    fixture.repositories.clear();
    fixture.save(fixture.cluster.observe("c", &survey::Survey::default()));
    fixture.after(1);
    assert_contains(&fixture.problems(), "`mesh volume dismiss-vanished-backups shop/data`");

    fixture.cluster.volumes.clear();

    assert_contains(&fixture.problems(), "`mesh volume dismiss-vanished-backups shop/v`");
}

#[test]
fn drill_writes_nothing() {
    let mut fixture = Fixture::new("backup=peer,s3");
    fixture.hours(2);

    fixture.cluster.ownership = ownership::Ownership { incarnation: 1, is_drill: true, ..Default::default() };
    assert_eq!([fixture.after(0), fixture.after(100 * DAY)].concat(), NOTHING);
}

#[test]
fn exceeding_the_size_is_reported_once() {
    let mut fixture = Fixture::new("");
    let measurement = fixture.cluster.assign(Some("a"), Task::Measure, "v", None);

    let events = [99, 101, 200, 100, 101].map(|bytes| {
        let report = Report { usage: Some(Usage { bytes, capacity: 100, ..Usage::default() }), ..Report::default() };
        let changes = fixture.cluster.apply(&measurement, &report);
        fixture.save(changes.clone());
        changes.events.len()
    });
    assert_eq!(events, [0, 1, 0, 0, 1]);
}

fn peers(fixture: &Fixture) -> BTreeSet<&str> {
    let targets = fixture.cluster.records.values().flat_map(Record::active_targets);
    targets.filter_map(|target| target.location.peer()).collect()
}

#[test]
fn volume_that_joins_a_pod_follows_the_oldest_peer_of_the_pod() {
    // The names and the first peer vary, so that no case passes by the luck of the hash.
    for second in ["u", "w", "x", "y"] {
        for (first_peer, other) in [("b", 2), ("c", 1)] {
            let mut fixture = Fixture::new("backup=peer");
            fixture.cluster.nodes[2].site = "home".into();
            fixture.cluster.nodes[other].stores_backups = false;
            fixture.after(0);

            fixture.cluster.nodes[other].stores_backups = true;
            fixture.add(second, "backup=peer");
            fixture.after(1);

            fixture.start_pod(false);
            fixture.hours(2);
            assert_eq!(peers(&fixture), BTreeSet::from([first_peer]), "{second}");
            assert_eq!(fixture.problems(), "");
        }
    }
}

#[test]
fn volumes_of_a_pod_change_their_peer_together() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.add("w", "backup=peer");
    fixture.start_pod(false);
    fixture.after(0);

    fixture.cluster.nodes[2].down_for = Some(HOUR);
    fixture.after(1);
    assert_eq!(peers(&fixture), BTreeSet::from(["b"]));
}
