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

#[test]
fn restore_turns_to_the_other_location() {
    for failing in ["Restore S3", "List S3"] {
        let mut fixture = Fixture::new("backup=peer,s3");
        fixture.after(0);
        fixture.failing = Some(failing);

        assert_contains(&restore(&mut fixture, RestoreOptions::default()), "old) on node c; the newer backup");
    }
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

    fixture.repositories.get_mut("S3 volumes/w").unwrap().pop();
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
