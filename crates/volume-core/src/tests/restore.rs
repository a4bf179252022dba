//! Which backups a restore uses.

use super::*;

/// Restores `v`, and returns the message of the outcome.
fn restore(fixture: &mut Fixture, options: RestoreOptions) -> String {
    fixture.request(&Action::Restore(RestoreOptions { force: true, ..options }));
    for _ in 0..10 {
        fixture.after(10);
    }
    fixture.record().outcome.clone().unwrap().message
}

fn allow_older() -> RestoreOptions {
    RestoreOptions { allow_older: true, ..RestoreOptions::default() }
}

/// Returns the task that `v` has to run next, after any steps that only change its record.
fn next_task(fixture: &mut Fixture) -> Box<Assignment> {
    loop {
        match fixture.cluster.next("v", Lane::Main, &OnNodeB) {
            Step::Save(changes) => fixture.save(changes),
            Step::Run(assignment) => return assignment,
            step => panic!("{step:?}"),
        }
    }
}

/// Runs the listings of a restore, and returns its first copy.
fn first_copy(fixture: &mut Fixture) -> Box<Assignment> {
    loop {
        let assignment = next_task(fixture);
        if matches!(assignment.task, Task::Restore(..)) {
            return assignment;
        }

        let report = fixture.run(&assignment, &mut Vec::new());
        fixture.save(fixture.cluster.apply(&assignment, &report));
    }
}

#[test]
fn restore_turns_to_an_older_backup_only_on_request() {
    for failing in ["Restore S3", "List S3"] {
        let mut fixture = Fixture::new("backup=peer,s3");
        fixture.after(0);
        fixture.failing = Some(failing);

        let message = restore(&mut fixture, RestoreOptions::default());
        assert_contains(&message, "cannot be used: restoring from S3 failed: full. To restore the backup of");
        assert_contains(&restore(&mut fixture, allow_older()), "old) on node c; the newer backup");
    }
}

#[test]
fn restore_does_not_pass_over_an_unreachable_or_removed_node() {
    for is_removed in [false, true] {
        let mut fixture = Fixture::new("backup=peer,s3");
        fixture.after(0);
        fixture.failing = Some("Backup S3");
        fixture.hours(1);

        fixture.cluster.nodes[2].down_for = Some(1);
        fixture.cluster.nodes.retain(|node| !is_removed || node.name != "c");
        fixture.failing = Some("Backup");

        assert_contains(&restore(&mut fixture, RestoreOptions::default()), "cannot be used: node c is unavailable");
        assert_contains(&restore(&mut fixture, allow_older()), "old) on S3; the newer backup");
    }
}

#[test]
fn restore_does_not_pass_over_a_vanished_backup_when_it_is_repeated() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.hours(2);
    fixture.repositories.get_mut("node c volumes/v").unwrap().pop();
    fixture.failing = Some("Backup");

    for _ in 0..2 {
        assert_contains(&restore(&mut fixture, RestoreOptions::default()), "it has vanished");
    }
    assert_contains(&restore(&mut fixture, allow_older()), "Restored");
}

#[test]
fn damaged_backup_leads_to_an_older_one_in_its_repository_only_on_request() {
    for (allow_older, expected) in [(false, "restoring from node c failed: bad pack. To restore"), (true, "Restored")] {
        let mut fixture = Fixture::new("backup=peer");
        fixture.hours(2);
        fixture.failing = Some("Backup");
        fixture.request(&Action::Restore(RestoreOptions { force: true, allow_older, ..RestoreOptions::default() }));

        let copy = first_copy(&mut fixture);
        fixture.save(fixture.cluster.apply(&copy, &Report { is_damaged: true, ..Report::failed("bad pack") }));
        fixture.after(0);

        let message = &fixture.record().outcome.as_ref().unwrap().message;
        assert_contains(message, expected);
        assert_eq!(message.contains("the newer backup"), allow_older, "{message}");
    }
}

#[test]
fn fault_of_the_destination_never_leads_to_an_older_backup() {
    let full = Report { is_disk_full: true, ..Report::failed("the cause") };
    let failed = Report { disk_fault: Some("has failed".into()), ..Report::failed("the cause") };

    for report in [full, failed] {
        let mut fixture = Fixture::new("backup=peer,s3");
        fixture.after(0);
        fixture.request(&Action::Restore(RestoreOptions { force: true, ..allow_older() }));

        let copy = first_copy(&mut fixture);
        fixture.save(fixture.cluster.apply(&copy, &report));
        assert_eq!(fixture.after(10), NOTHING);
        assert_eq!(
            fixture.record().outcome.as_ref().unwrap().message,
            "The volume was not restored on node a: the cause"
        );
    }
}

#[test]
fn restore_ends_if_the_volume_returns_unless_it_is_forced() {
    for (force, expected) in [(false, "node a has the volume again"), (true, "Restored")] {
        let mut fixture = Fixture::new("backup=peer");
        fixture.after(0);
        fixture.cluster.nodes[0].down_for = Some(60);
        fixture.volume().lost_for = Some(60);
        fixture.request(&Action::Restore(RestoreOptions { force, ..RestoreOptions::default() }));

        let copy = first_copy(&mut fixture);
        fixture.save(fixture.cluster.apply(&copy, &Report::default()));
        fixture.cluster.nodes[0].down_for = None;
        fixture.volume().lost_for = None;

        fixture.after(10);
        assert_contains(&fixture.record().outcome.as_ref().unwrap().message, expected);
    }
}

#[test]
fn id_must_name_one_backup() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.hours(2);

    let options = RestoreOptions { backup: "v".into(), ..RestoreOptions::default() };
    assert_contains(&restore(&mut fixture, options), "several backups");
}

#[test]
fn nearly_empty_volume_is_advised_only_a_backup_that_exists() {
    for (settings, expected) in [("backup=peer", "is gone; if this is intended"), ("backup=peer,s3", "--backup")] {
        let mut fixture = Fixture::new(settings);
        fixture.after(0);
        fixture.failing = Some("Backup S3");
        fixture.hours(1);
        fixture.bytes = 0;
        fixture.hours(1);

        let full = fixture.record().last_full.clone().unwrap().id;
        assert_contains(&fixture.problems(), &format!("--backup {full}"));

        fixture.cluster.nodes.retain(|node| node.name != "c");
        assert_contains(&fixture.problems(), expected);
        assert!(!fixture.problems().contains(&format!("--backup {full}")), "{}", fixture.problems());
    }
}

#[test]
fn former_node_is_cleared_once_the_volume_is_deleted() {
    let mut fixture = Fixture::new("");
    fixture.after(0);
    fixture.request(&Action::Move { to: None, force: false });
    fixture.after(0);
    assert_eq!(fixture.replica_removals, []);

    fixture.cluster.volumes.clear();
    fixture.after(0);
    assert_eq!(fixture.replica_removals, [Some(Grounds::Ordered(deletion::Order::DeleteClaim))]);
    assert!(fixture.cluster.records.is_empty());
}

#[test]
fn repository_is_recognized_at_a_new_address() {
    let mut fixture = Fixture::new("backup=s3");
    fixture.after(0);

    fixture.cluster.ownership.incarnation = 1;
    fixture.cluster.settings.s3 = S3::parse("https://new/b").ok();
    fixture.failing = Some("Backup");

    assert_contains(&restore(&mut fixture, RestoreOptions::default()), "Restored");
    assert!(fixture.record().targets.iter().all(|target| fixture.cluster.knows(&target.location)));
}

#[test]
fn stopped_application_is_restored_from_its_newest_complete_instant() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.add("w", "backup=s3");
    fixture.start_pod(false);
    fixture.hours(2);
    fixture.stop_pod();
    fixture.after(0);

    // The last capture was never saved for one of the volumes.
    fixture.repositories.get_mut("S3 volumes/w").unwrap().pop();
    fixture.cluster.records.get_mut("w").unwrap().targets[0].backups.pop();
    fixture.failing = Some("Backup");
    restore(&mut fixture, RestoreOptions::default());
    for record in fixture.cluster.records.values() {
        assert_contains(&record.outcome.as_ref().unwrap().message, "the backup of 1972-09-27T01:00:00Z");
    }

    let incomplete =
        RestoreOptions { backup: fixture.record().newest().unwrap().id.clone(), ..RestoreOptions::default() };
    assert_contains(&restore(&mut fixture, incomplete.clone()), "pass --alone");
    assert_contains(
        &restore(&mut fixture, RestoreOptions { alone: true, ..incomplete }),
        "not restored to the same instant",
    );
}

#[test]
fn pods_wait_if_only_the_dump_is_left() {
    for (to, is_held) in [(None, false), (Some("b".to_owned()), true)] {
        let mut fixture = Fixture::new("backup=peer backup-path=dump");
        fixture.after(0);

        assert_contains(&restore(&mut fixture, RestoreOptions { to, ..RestoreOptions::default() }), "restored-dump-");
        assert_eq!(fixture.volume().hold.is_some(), is_held);
        assert_eq!(fixture.hours(1).is_empty(), is_held);
    }
}

#[test]
fn total_loss_restores_only_volumes_whose_data_is_gone() {
    for (is_missing, is_member, is_restored) in
        [(None, true, false), (Some(false), true, false), (Some(true), true, true), (None, false, true)]
    {
        let mut fixture = Fixture::new("backup=s3");
        fixture.after(0);

        let cluster = &mut fixture.cluster;
        cluster.total_loss_at = cluster.now;
        cluster.nodes.retain(|node| is_member || node.name != "a");
        cluster.records.get_mut("v").unwrap().usage =
            is_missing.map(|is_missing| Usage { is_missing, after_loss: cluster.now, ..Usage::default() });

        assert_eq!(fixture.after(0) == ["Restore S3"], is_restored, "{is_missing:?} {is_member}");
    }
}

#[test]
fn rolled_back_content_is_backed_up_at_once_without_displacing_the_history() {
    let mut fixture = Fixture::new("backup=peer keep-last=2 keep-daily=0 keep-weekly=0");
    fixture.hours(2);
    let history = fixture.record().targets[0].backups.clone();
    let rollback = RestoreOptions { backup: history[0].id.clone(), ..RestoreOptions::default() };

    for _ in 0..3 {
        restore(&mut fixture, rollback.clone());
        assert_eq!(fixture.record().targets[0].backups.split_last().unwrap().1, history);
        assert_eq!(fixture.problems(), "");
    }

    fixture.failing = Some("Backup");
    restore(&mut fixture, rollback);
    assert_contains(&fixture.problems(), "has not been backed up since");
}

#[test]
fn accepted_dump_is_not_replaced_by_one_of_the_empty_application() {
    let mut fixture = Fixture::new("backup=peer backup-path=dump");
    fixture.after(0);
    restore(&mut fixture, RestoreOptions { to: Some("b".into()), ..RestoreOptions::default() });
    fixture.hours(2);

    fixture.request(&Action::Accept);
    assert_eq!(fixture.after(HOUR - 1), NOTHING);
    assert_eq!(fixture.volume().hold, None);
    assert_eq!(fixture.after(1), ["Backup node c"]);
}

#[test]
fn restore_ends_if_its_only_location_is_removed() {
    let mut fixture = Fixture::new("backup=s3");
    fixture.after(0);
    fixture.failing = Some("Restore");
    fixture.request(&Action::Restore(RestoreOptions { force: true, ..RestoreOptions::default() }));
    assert_eq!(fixture.after(0), ["Restore S3"]);

    fixture.cluster.settings.s3 = None;
    assert_eq!(fixture.after(10), NOTHING);
    assert_contains(&fixture.record().outcome.as_ref().unwrap().message, "unavailable");
}
