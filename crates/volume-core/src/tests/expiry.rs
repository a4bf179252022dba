//! When backups and repositories are deleted.

use super::*;

const KEEP_TWO: &str = "backup=peer keep-last=2 keep-daily=0 keep-weekly=0";

fn destroys(tasks: &[String]) -> bool {
    tasks.iter().any(|task| task.starts_with("Destroy"))
}

#[test]
fn replaced_peer_keeps_its_history_for_as_long_as_the_retention_asks() {
    let mut fixture = Fixture::new("backup=peer keep-last=1 keep-daily=30 keep-weekly=0");
    fixture.after(0);

    fixture.cluster.nodes[2].down_for = Some(60);
    assert_eq!(fixture.after(DAY), NOTHING);
    fixture.cluster.nodes[2].down_for = Some(HOUR);
    assert_eq!(fixture.after(0), ["Backup node b", "Verify node b"]);

    fixture.cluster.nodes[2].down_for = None;
    fixture.cluster.nodes[2].stores_backups = false;
    assert_eq!((2..).find(|_| destroys(&fixture.after(DAY))), Some(30));
}

#[test]
fn volume_that_moves_to_its_peer_is_backed_up_elsewhere_at_once() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.cluster.nodes[1].stores_backups = false;
    fixture.after(0);

    for (node, backup) in [("c", "Backup node a"), ("a", "Backup node c")] {
        fixture.volume().node = node.into();
        assert_contains(&fixture.after(1).join(", "), backup);
    }
}

#[test]
fn repository_stays_if_its_successor_has_lost_its_backups() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.after(0);
    fixture.volume().claim = Some(parameters("backup=s3"));
    fixture.after(0);

    fixture.repositories.remove("S3 volumes/v");
    fixture.failing = Some("Backup");
    assert!(!destroys(&fixture.after(100 * DAY)));

    fixture.failing = None;
    assert!(destroys(&fixture.after(HOUR)));
}

#[test]
fn backups_outlive_their_volume_by_time_that_has_really_passed() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.after(0);
    fixture.cluster.volumes.clear();
    fixture.after(0);

    fixture.cluster.now += 20 * DAY;
    assert_eq!(fixture.after(13 * DAY), NOTHING);
    assert_eq!(fixture.after(DAY), ["Destroy node c"]);
    assert!(fixture.cluster.records.is_empty());
}

#[test]
fn retention_outlives_the_claim_and_the_class() {
    for (class, claim) in
        [("backup=peer keep-last=40", ""), ("", "backup=peer keep-last=40"), ("", "backup=peer keep-last=x")]
    {
        let mut fixture = Fixture::new(claim);
        fixture.volume().class = Some(parameters(class));
        fixture.hours(1);

        fixture.volume().class = None;
        fixture.volume().claim = None;
        fixture.hours(39);
        assert_eq!(fixture.record().backups().count(), 40, "{class} {claim}");
    }
}

#[test]
fn retention_outlives_the_secret() {
    let mut cluster =
        Cluster { has_secret: true, records: [(STATE.into(), Record::default())].into(), ..Cluster::default() };
    cluster.settings.keep_deleted = 90 * DAY;
    cluster.settings.cluster.retention.weekly = 52;
    cluster.refresh();

    let chosen = std::mem::take(&mut cluster.settings);
    cluster.has_secret = false;
    cluster.refresh();
    assert_eq!(cluster.settings, chosen);
}

#[test]
fn nearly_empty_volume_keeps_its_last_full_backup_until_that_is_accepted() {
    let mut fixture = Fixture::new(KEEP_TWO);
    let sizes = |fixture: &Fixture| fixture.record().backups().map(|(_, backup)| backup.bytes).collect::<Vec<_>>();
    fixture.hours(3);

    fixture.bytes = 4;
    fixture.hours(5);
    assert_eq!(sizes(&fixture), [1 << 20, 4, 4]);
    assert_contains(&fixture.problems(), "nearly empty");

    fixture.request(&Action::Accept);
    fixture.hours(1);
    assert_eq!(sizes(&fixture), [4, 4]);
    assert_eq!(fixture.problems(), "");
}

#[test]
fn instant_stays_while_any_of_its_volumes_keeps_it() {
    let mut fixture = Fixture::new(KEEP_TWO);
    fixture.add("w", "backup=s3 keep-last=5 keep-daily=0 keep-weekly=0");
    fixture.start_pod(false);
    fixture.hours(10);

    assert_eq!(fixture.cluster.records.values().map(|record| record.backups().count()).collect::<Vec<_>>(), [5, 5]);
}

#[test]
fn inherited_repository_is_untouched_until_it_is_adopted() {
    let mut fixture = Fixture::new(KEEP_TWO);
    fixture.hours(2);
    let original = fixture.repositories["node c volumes/v"].clone();

    fixture.cluster.ownership.incarnation = 7;
    fixture.hours(3);
    fixture.after(100 * DAY);
    assert_eq!(fixture.repositories["node c volumes/v"], original);

    fixture.cluster.ownership.adopted.insert(0);
    assert!(!destroys(&fixture.after(0)));
    assert!(destroys(&fixture.after(14 * DAY)));
    assert_eq!(fixture.repositories["node c volumes/v.7-0"].len(), 2);
}

#[test]
fn leaving_peer_hands_over_the_backups_of_a_deleted_volume() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.hours(3);
    fixture.cluster.volumes.clear();

    fixture.cluster.nodes[2].is_leaving = true;
    assert_eq!(fixture.after(0), ["HandOver node c", "Destroy node c"]);
    assert_eq!(fixture.repositories["node a volumes/v"].len(), 3);
    assert_eq!(fixture.problems(), "");
}
