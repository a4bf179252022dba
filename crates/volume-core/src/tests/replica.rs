//! What a complete replica survives, and when it moves.

use super::failover::running;
use super::*;
use crate::values::MINUTE;

/// Allows every node, and prefers `b` unless the volume avoids it.
struct Ranked<'a>(&'a Cluster);

impl Placement for Ranked<'_> {
    fn choose_node(&self, volume: &str, requested: Option<&str>) -> Result<String, String> {
        let best = ["b", "c"].into_iter().min_by_key(|node| self.0.avoids(volume, node));
        Ok(requested.or(best).unwrap().to_owned())
    }
}

impl Fixture {
    fn replica_node(&self) -> &str {
        &self.record().replica.as_ref().unwrap().node
    }

    /// Ends a refresh with this report, and lets the replica move.
    fn end_refresh(&mut self, report: &Report) {
        self.report(Task::Replicate { to: self.replica_node().to_owned(), last_of: None }, report);

        self.volume().is_refresh_due = true;
        if let Step::Save(changes) = self.cluster.next("v", Lane::Replica, &Ranked(&self.cluster)) {
            self.save(changes);
        }
        self.volume().is_refresh_due = false;
        self.after(0);
    }

    fn fill_disk_of_replica(&mut self) {
        for _ in 0..3 {
            self.end_refresh(&Report { is_receiver_at_fault: true, ..Report::failed("full") });
        }
    }

    /// Runs a Job that uses `v` and the plain volume `dumps`.
    fn start_job(&mut self) {
        self.add("dumps", "");
        let volumes = vec!["v".into(), "dumps".into()];
        let job = Pod { node: Some("a".into()), volumes, has_controller: true, is_passing: true, ..Pod::default() };
        self.cluster.volumes.values_mut().for_each(|volume| volume.pods.push(job.clone()));
        self.refresh();
    }
}

#[test]
fn job_with_another_claim_leaves_the_failover_intact() {
    for is_scaled_up in [true, false] {
        let mut fixture = running("failover-after=30s");
        if !is_scaled_up {
            fixture.stop_pod();
        }
        fixture.start_job();
        assert!(fixture.cluster.has_failover("v"), "{}", fixture.problems());

        fixture.lose_node();
        fixture.after(30);
        assert_eq!(fixture.volume().node, "b");
    }
}

#[test]
fn other_claim_of_a_job_follows_a_move() {
    let mut fixture = running("failover-after=30s");
    fixture.start_job();

    fixture.request(&Action::Move { to: None, force: false });
    fixture.after(0);
    assert!(fixture.cluster.volumes.values().all(|volume| volume.node == "b"));
}

#[test]
fn replica_stays_usable_until_its_refreshes_keep_failing() {
    let mut fixture = running("failover-after=30s");

    for is_usable in [true, true, false] {
        fixture.end_refresh(&Report::failed("the pause is too long"));
        assert_eq!(fixture.cluster.has_failover("v"), is_usable);
        assert_eq!(fixture.cluster.standby_node("v").is_some(), is_usable);
    }
    assert_eq!(fixture.replica_node(), "b", "the fault is at the source");

    fixture.end_refresh(&Report::default());
    assert_eq!(fixture.cluster.standby_node("v"), Some("b"));
}

#[test]
fn replica_leaves_a_full_disk_and_is_deleted_only_when_its_successor_is_complete() {
    let mut fixture = running("failover-after=30s");
    fixture.fill_disk_of_replica();
    assert_eq!(fixture.replica_node(), "c");
    assert_eq!(fixture.replica_removals, []);

    fixture.end_refresh(&Report::default());
    assert_eq!(fixture.replica_removals.len(), 1);
    assert!(fixture.cluster.has_failover("v"), "{}", fixture.problems());
}

#[test]
fn previous_replica_takes_over_if_its_successor_is_incomplete() {
    let mut fixture = running("failover-after=30s");
    fixture.fill_disk_of_replica();

    fixture.lose_node();
    fixture.after(30);
    assert_eq!(fixture.volume().node, "b");
}

#[test]
fn replica_does_not_alternate_between_full_disks() {
    let mut fixture = running("failover-after=30s");
    fixture.fill_disk_of_replica();
    fixture.cluster.uptime += 10 * MINUTE;
    fixture.fill_disk_of_replica();
    assert_eq!(fixture.replica_node(), "c");

    fixture.cluster.uptime += 20 * MINUTE;
    fixture.end_refresh(&Report { is_receiver_at_fault: true, ..Report::failed("full") });
    assert_eq!(fixture.replica_node(), "b");
    assert!(fixture.record().replica.as_ref().unwrap().time.is_some(), "it continues from the complete replica");
}

#[test]
fn refresh_that_a_later_task_replaced_is_no_failure() {
    let mut fixture = running("failover-after=30s");
    let before = fixture.record().replica.clone();

    fixture.report(Task::Replicate { to: "b".into(), last_of: None }, &Report::failed(Report::REPLACED));
    assert_eq!(fixture.record().replica, before);
}
