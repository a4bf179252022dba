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
    assert_contains(&restore(&mut fixture, RestoreOptions { alone: true, ..incomplete }), "is from another instant");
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
