//! When a volume fails over, and what its status says. The model test checks that this is safe under faults.

use super::*;
use crate::failover::replica;
use crate::lease::{self, Terms, Verdict};
use crate::values::MINUTE;

type Change = fn(&mut Fixture);

/// Returns a running application whose replica, if it has one, is on node `b`.
pub(super) fn running(class: &str) -> Fixture {
    let mut fixture = Fixture::new("");
    fixture.volume().class = Some(parameters(class));
    fixture.start_pod(false);
    fixture.refresh();
    fixture
}

impl Fixture {
    pub(super) fn refresh(&mut self) {
        self.cluster.volumes.values_mut().for_each(|volume| volume.is_refresh_due = true);
        self.after(0);
    }

    pub(super) fn lose_node(&mut self) {
        self.cluster.nodes[0].down_for = Some(0);
        self.volume().lost_for = Some(0);
        self.after(0);
    }

    /// Ends a task of the volume's node with this report.
    pub(super) fn report(&mut self, task: Task, report: &Report) {
        self.save(self.cluster.apply(&self.cluster.assign(Some("a"), task, "v", None), report));
    }

    fn fail_disk(&mut self) {
        let report = Report { disk_fault: Some("does not respond".into()), ..Report::failed("hung") };
        self.report(Task::Replicate { to: "b".into(), last_of: None }, &report);
        self.after(0);
    }

    fn verdict(&self) -> Verdict {
        lease::verdict(self.record(), Some(&self.cluster.volumes["v"].node), "a")
    }
}

#[test]
fn replica_takes_over_after_the_lease_and_within_the_delay() {
    for delay in [30, 90, 3600] {
        let mut fixture = running(&format!("failover-after={delay}s"));
        let lease = i64::from(fixture.record().fence.as_ref().unwrap().terms.seconds);
        assert!(fixture.cluster.has_failover("v"), "{}", fixture.problems());
        assert_eq!(fixture.verdict(), Verdict::Granted);

        fixture.lose_node();
        fixture.after(lease + 3);
        assert_eq!(fixture.verdict(), Verdict::Denied);

        fixture.after(delay - lease - 3);
        assert_eq!(fixture.verdict(), Verdict::Replaced);
        assert_contains(&fixture.problems(), "the old copy is in volumes/v on that node");

        fixture.request(&Action::Accept);
        assert_eq!(fixture.record().losses, []);
    }
}

#[test]
fn node_that_returns_in_time_keeps_its_volume() {
    let mut fixture = running("failover-after=30s");
    fixture.lose_node();
    fixture.after(20);

    fixture.cluster.nodes[0].down_for = None;
    let Step::Save(changes) = fixture.cluster.next("v", Lane::Fence, &OnNodeB) else { panic!("the outage continues") };
    fixture.save(changes);

    let step = fixture.cluster.next("v", Lane::Fence, &OnNodeB);
    assert!(matches!(step, Step::Run(sent) if matches!(sent.task, Task::AcceptLease(_))), "its disk may be older");
    fixture.after(1);
    assert_eq!(fixture.verdict(), Verdict::Granted);

    fixture.lose_node();
    fixture.after(20);
    assert_eq!(fixture.verdict(), Verdict::Denied, "the wait starts again");
}

#[test]
fn late_node_is_awaited_for_longer_after_the_cluster_was_off() {
    let mut fixture = running("failover-after=30s");
    fixture.cluster.nodes[0].is_late = true;
    fixture.lose_node();

    fixture.cluster.nodes[0].down_for = Some(10 * MINUTE - 1);
    fixture.after(10 * MINUTE - 1);
    assert_eq!(fixture.volume().node, "a");
    assert_contains(&fixture.problems(), "it fails over only 10m after the cluster's start");
    fixture.cluster.request("v", &Action::Failover { force: false }, &OnNodeB).expect("an operator need not wait");

    fixture.cluster.nodes[0].down_for = Some(10 * MINUTE);
    fixture.after(1);
    assert_eq!(fixture.volume().node, "b");
}

#[test]
fn failed_disk_is_fenced_and_fails_over() {
    for class in ["failover-after=30s", "backup=peer restore-after=30s"] {
        let mut fixture = running(class);
        fixture.fail_disk();
        assert_contains(&fixture.problems(), "its disk on node a does not respond");

        fixture.after(20);
        assert_eq!(fixture.verdict(), Verdict::Denied, "{class}");

        fixture.after(10);
        assert_eq!(fixture.volume().node, "b", "{class}");
        assert_eq!(fixture.record().disk_fault, None);
    }
}

#[test]
fn failed_disk_allows_a_forced_failover_but_no_move() {
    let mut fixture = running("failover-after=1h");
    fixture.fail_disk();

    let request = |action| fixture.cluster.request("v", &action, &OnNodeB);
    assert_eq!(request(Action::Move { to: None, force: false }), Err(Rejection::FailedDisk("a".into())));
    assert_eq!(request(Action::Failover { force: false }), Err(Rejection::MayBeRunning("a".into())));

    fixture.request(&Action::Failover { force: true });
    fixture.after(0);
    assert_eq!(fixture.volume().node, "b");
}

#[test]
fn only_a_measurement_ends_a_disk_fault() {
    let mut fixture = running("failover-after=30s");
    fixture.fail_disk();

    fixture.report(Task::Measure, &Report::failed("the connection was lost"));
    fixture.after(1);
    assert_eq!(fixture.verdict(), Verdict::Denied);

    fixture.report(Task::Measure, &Report { usage: Some(Usage::default()), ..Report::default() });
    fixture.after(60);
    assert_eq!(fixture.verdict(), Verdict::Granted);
}

#[test]
fn replica_is_as_old_as_its_capture_and_not_as_its_refresh() {
    let mut fixture = running("failover-after=30s");
    fixture.volume().is_refresh_due = true;
    let Step::Run(refresh) = fixture.cluster.next("v", Lane::Replica, &OnNodeB) else { panic!("no refresh") };

    fixture.cluster.now += HOUR;
    fixture.cluster.uptime += HOUR;
    let report = Report { has_changed: true, captured_after: 3590, ..Report::default() };
    fixture.save(fixture.cluster.apply(&refresh, &report));

    assert_eq!(fixture.record().replica.as_ref().unwrap().time, Some(fixture.cluster.now - 10));
    assert!(fixture.cluster.has_failover("v"));
}

#[test]
fn unsafe_failover_waits_for_an_operator() {
    let suspend: Change = |fixture| {
        let record = lease::suspend(fixture.record(), Some("a"), "a", fixture.cluster.revision).unwrap();
        fixture.cluster.records.insert("v".into(), record);
    };
    let cases: [(Change, &str); 7] = [
        (|fixture| fixture.cluster.now += HOUR, "max-loss"),
        (|fixture| fixture.cluster.now -= HOUR, "max-loss"),
        (|fixture| fixture.cluster.uptime += HOUR, "max-loss"),
        (|fixture| fixture.cluster.nodes[0].is_shutting_down = true, "on purpose"),
        (suspend, "on purpose"),
        (|fixture| fixture.cluster.nodes[1].id += 1, "has not accepted a lease"),
        (|fixture| fixture.cluster.ownership.incarnation += 1, "has not accepted a lease"),
    ];

    for (change, reason) in cases {
        let mut fixture = running("failover-after=30s");
        change(&mut fixture);
        fixture.lose_node();

        let early = fixture.cluster.request("v", &Action::Failover { force: false }, &OnNodeB);
        assert_eq!(early, Err(Rejection::MayBeRunning("a".into())));

        fixture.after(HOUR);
        assert_contains(&fixture.problems(), reason);
        assert_eq!(fixture.volume().node, "a");

        fixture.request(&Action::Failover { force: true });
        fixture.after(0);
        assert_eq!(fixture.volume().node, "b");
    }
}

#[test]
fn recorded_pledge_rules_out_a_failover_until_there_are_new_terms() {
    let mut fixture = running("failover-after=30s");
    let number = fixture.record().fence.as_ref().unwrap().terms.number;
    let record_pledge = |fixture: &Fixture, witness, number| {
        lease::record_pledge(fixture.record(), witness, number, fixture.cluster.revision)
    };
    assert_eq!(record_pledge(&fixture, "c", number), None, "it is not the witness");
    assert_eq!(record_pledge(&fixture, "b", number - 1), None, "its pledge is obsolete");

    let record = record_pledge(&fixture, "b", number).unwrap();
    fixture.cluster.records.insert("v".into(), record);
    assert!(!fixture.cluster.has_failover("v"));

    fixture.after(0);
    assert!(fixture.cluster.has_failover("v"));
    assert!(fixture.record().fence.as_ref().unwrap().terms.number > number);
}

#[test]
fn time_in_a_minority_with_the_witness_counts_toward_the_loss() {
    let mut fixture = running("failover-after=30s");
    fixture.cluster.nodes[1].down_for = Some(0);
    fixture.lose_node();
    fixture.after(HOUR);

    fixture.cluster.nodes[1].down_for = None;
    fixture.hours(2);
    assert_contains(&fixture.problems(), "max-loss");
}

#[test]
fn claim_without_failover_says_why_and_is_not_fenced() {
    let add_plain_volume: Change = |fixture| {
        fixture.add("w", "");
        fixture.start_pod(false);
    };
    let cases: [(Change, &str); 2] =
        [(|fixture| fixture.cluster.nodes[2].is_voter = false, "three nodes"), (add_plain_volume, "its pod uses w")];

    for (change, reason) in cases {
        let mut fixture = running("failover-after=30s");
        change(&mut fixture);
        fixture.refresh();

        assert_contains(&fixture.problems(), reason);
        assert_eq!(fixture.verdict(), Verdict::Unneeded);
    }
}

#[test]
fn drained_volume_follows_its_replica_without_a_loss() {
    let mut fixture = running("failover-after=30s");
    fixture.cluster.nodes[0].is_cordoned = true;
    fixture.after(1);
    assert_eq!(fixture.volume().node, "a", "a cordon alone stops no pod");

    fixture.stop_pod();
    fixture.after(1);
    assert_eq!(fixture.volume().node, "b");
    assert_eq!(fixture.record().losses, []);
}

#[test]
fn volume_leaves_an_unfit_node_if_a_drain_or_a_failover_could_move_it() {
    for (class, node) in
        [("failover-after=1h", "b"), ("backup=peer restore-after=1h", "b"), ("move-on-drain=true", "b"), ("", "a")]
    {
        let mut fixture = running(class);
        fixture.cluster.nodes[0].is_not_ready = true;
        fixture.after(1);
        assert_eq!(fixture.volume().node, "a", "{class}");
        assert_eq!(fixture.record().outage, None, "the replica is still refreshed");

        fixture.volume().is_stranded = true;
        fixture.after(1);
        assert_eq!(fixture.volume().node, node, "{class}");
        assert_eq!(fixture.record().losses, []);
    }
}

#[test]
fn pending_pod_moves_its_volume_only_if_the_node_is_the_obstacle() {
    struct NotOnNodeA;

    impl Placement for NotOnNodeA {
        fn choose_node(&self, _: &str, requested: Option<&str>) -> Result<String, String> {
            if requested == Some("a") { Err("disk pressure".into()) } else { Ok("b".into()) }
        }
    }

    let mut fixture = running("failover-after=30s");
    fixture.volume().pods[0].node = None;
    fixture.volume().is_stranded = true;

    assert_eq!(fixture.cluster.next("v", Lane::Main, &OnNodeB), Step::Wait);
    let Step::Save(changes) = fixture.cluster.next("v", Lane::Main, &NotOnNodeA) else { panic!("it stays") };
    assert_eq!(changes.records["v"].operation.as_ref().unwrap().to, "b");
}

#[test]
fn last_pass_waits_for_a_terminating_pod_unless_it_kills_the_pod() {
    for is_stranded in [false, true] {
        let mut fixture = running("failover-after=30s");
        fixture.cluster.nodes[0].is_not_ready = true;
        fixture.request(&Action::Move { to: None, force: false });
        fixture.volume().hold = Some("Moving".into());
        fixture.volume().is_stranded = is_stranded;
        assert_eq!(fixture.cluster.next("v", Lane::Main, &OnNodeB), Step::StopPods(None));

        fixture.volume().pods[0].is_terminating = true;
        let step = fixture.cluster.next("v", Lane::Main, &OnNodeB);
        assert_eq!(matches!(step, Step::Run(pass) if pass.parts[0].subject.kills_pods), is_stranded);
        assert_eq!(replica::may_refresh(&fixture.cluster, "v"), !is_stranded);
    }
}

#[test]
fn uncordon_ends_a_move_that_is_waiting_for_its_pods() {
    let mut fixture = running("failover-after=30s");
    fixture.cluster.nodes[0].is_cordoned = true;
    fixture.save(fixture.cluster.drain("v", &OnNodeB).unwrap());

    fixture.cluster.nodes[0].is_cordoned = false;
    fixture.after(1);
    assert_eq!(fixture.volume().node, "a");
    assert!(fixture.cluster.has_failover("v"));
}

#[test]
fn restore_needs_force_if_the_replica_is_newer_and_then_keeps_it() {
    let mut fixture = running("failover-after=30s backup=peer");
    fixture.after(100);
    fixture.refresh();
    fixture.lose_node();

    let restore = |force| Action::Restore(RestoreOptions { force, ..RestoreOptions::default() });
    assert_eq!(fixture.cluster.request("v", &restore(false), &OnNodeB), Err(Rejection::NewerReplica("b".into())));

    fixture.request(&restore(true));
    fixture.after(0);
    assert_eq!(fixture.replica_removals, [None], "only a removal with grounds deletes");
}

#[test]
fn volumes_of_a_pod_fail_over_together_if_one_is_lost() {
    let mut fixture = running("failover-after=30s");
    fixture.add("w", "");
    fixture.cluster.volumes.get_mut("w").unwrap().class = fixture.volume().class.clone();
    fixture.start_pod(false);
    fixture.refresh();

    fixture.cluster.records.get_mut("w").unwrap().usage = Some(Usage { is_missing: true, ..Usage::default() });
    fixture.after(0);
    assert_contains(&fixture.problems(), "another volume of its pod; it fails over if that lasts for 30s");

    fixture.after(30);
    assert!(fixture.cluster.records.values().all(|record| record.losses.len() == 1));

    fixture.request(&Action::Accept);
    assert!(fixture.cluster.records.values().all(|record| record.losses.is_empty()));
}

#[test]
fn fence_gets_new_terms_exactly_when_its_conditions_change() {
    let cases: [(&str, Change, bool); 5] = [
        ("nothing", |_| (), false),
        ("the delay", |fixture| fixture.volume().class = Some(parameters("failover-after=90s")), true),
        ("the member", |fixture| fixture.cluster.nodes[0].id += 1, true),
        ("the witness's member", |fixture| fixture.cluster.nodes[1].id += 1, true),
        ("the incarnation", |fixture| fixture.cluster.ownership.incarnation += 1, true),
    ];
    let number = |fixture: &Fixture| fixture.record().fence.as_ref().unwrap().terms.number;

    for (what, change, is_renewed) in cases {
        let mut fixture = running("failover-after=30s");
        let before = number(&fixture);

        change(&mut fixture);
        fixture.after(0);

        assert_eq!(number(&fixture) > before, is_renewed, "{what}");
        assert!(fixture.cluster.has_failover("v"), "{what}: {}", fixture.problems());
    }
}

#[test]
fn lease_is_renewed_long_before_it_ends() {
    for (seconds, interval) in [(24, 3), (80, 10), (3600, 30)] {
        let terms = Terms { seconds, ..Terms::default() };
        assert_eq!(terms.renewal_interval().as_secs(), interval, "{seconds} s");
    }
}

#[test]
fn replica_is_refreshed_only_from_the_applications_data() {
    let cases = [
        (Phase::Copying, false, true),
        (Phase::Stopping, true, true),
        (Phase::Stopping, false, false),
        (Phase::Installing, true, false),
        (Phase::Finishing, true, false),
    ];

    for (phase, has_pod, expected) in cases {
        let mut fixture = running("failover-after=30s");
        fixture.cluster.records.get_mut("v").unwrap().operation = Some(Operation { phase, ..Operation::default() });
        if !has_pod {
            fixture.stop_pod();
        }

        assert_eq!(replica::may_refresh(&fixture.cluster, "v"), expected, "{phase:?}, pod: {has_pod}");
    }

    let mut empty = running("failover-after=30s");
    empty.volume().is_initialized = false;
    assert!(!replica::may_refresh(&empty.cluster, "v"), "before its first use");

    let mut lost = running("failover-after=30s");
    lost.lose_node();
    assert!(!replica::may_refresh(&lost.cluster, "v"), "during an outage");
}

#[test]
fn replicas_of_a_pod_are_ready_only_if_complete_and_on_one_node() {
    for (node, time, expected) in [("b", Some(1), Some("b")), ("b", None, None), ("c", Some(1), None)] {
        let mut fixture = running("failover-after=30s");
        fixture.add("w", "");
        fixture.cluster.volumes.get_mut("w").unwrap().class = fixture.volume().class.clone();
        fixture.start_pod(false);
        fixture.refresh();

        let other = fixture.cluster.records.get_mut("w").unwrap().replica.as_mut().unwrap();
        other.node = node.into();
        other.time = time;

        assert_eq!(replica::ready_node(&fixture.cluster, "v"), expected, "{node}, {time:?}");
    }
}

#[test]
fn fast_clock_cannot_date_a_replica_after_its_report() {
    let mut fixture = running("failover-after=30s");
    fixture.after(HOUR);
    fixture.volume().is_refresh_due = true;
    let Step::Run(refresh) = fixture.cluster.next("v", Lane::Replica, &OnNodeB) else { panic!("no refresh") };

    fixture.cluster.now += 10;
    fixture.cluster.uptime += 10;
    let report = Report { has_changed: true, captured_after: 600, ..Report::default() };
    fixture.save(fixture.cluster.apply(&refresh, &report));

    let replica = fixture.record().replica.as_ref().unwrap();
    assert_eq!(replica.time, Some(fixture.cluster.now));
    assert_eq!(replica.uptime, fixture.cluster.uptime);
}

#[test]
fn new_leader_continues_from_the_latest_stored_uptime() {
    let cases: [fn(&mut Record); 3] = [
        |record| record.replica = Some(Replica { uptime: 70, ..Replica::default() }),
        |record| record.outage = Some(Outage { uptime: 70, ..Outage::default() }),
        |record| record.unschedulable = Some(Unschedulable { uptime: 70, ..Unschedulable::default() }),
    ];

    for change in cases {
        let mut fixture = Fixture::new("");
        fixture.cluster.uptime = 50;
        assert_eq!(fixture.cluster.latest_uptime(), 50);

        change(fixture.cluster.records.get_mut("v").unwrap());
        assert_eq!(fixture.cluster.latest_uptime(), 70);
    }
}

#[test]
fn default_loss_limit_allows_one_missed_backup() {
    let fixture = running("backup=peer backup-interval=1h restore-after=1m");
    assert_eq!(fixture.cluster.failover("v").unwrap().max_loss, 2 * HOUR + 10 * MINUTE);
}

#[test]
fn deleted_volume_needs_no_lease() {
    let fixture = running("failover-after=30s");
    assert_eq!(lease::verdict(fixture.record(), None, "a"), Verdict::Unneeded);
}

#[test]
fn restore_after_has_the_same_safety_rules() {
    let drain: Change = |fixture| {
        fixture.cluster.nodes[0].is_cordoned = true;
        fixture.stop_pod();
    };
    let cases: [(Change, &str); 3] =
        [(|_| (), "were lost"), (drain, "on purpose"), (|fixture| fixture.cluster.now += DAY, "max-loss")];

    for (fence, verdict) in [(true, Verdict::Granted), (false, Verdict::Unneeded)] {
        for (change, problem) in cases {
            let mut fixture = running(&format!("backup=peer restore-after=1m fence={fence}"));
            assert_eq!(fixture.verdict(), verdict);

            change(&mut fixture);
            fixture.lose_node();
            fixture.volume().lost_for = Some(60);
            fixture.after(60);
            assert_contains(&fixture.problems(), problem);
        }
    }
}

#[test]
fn reads_the_stored_state_of_a_failover() {
    let stored = r#"{"generation":4,"fence":{"terms":{"number":5,"seconds":23,"witness":"b"},"state":"held"},
        "outage":{"number":6,"stage":"expiring"},"replica":{"node":"b","time":7},"losses":[{"node":"c"}]}"#;
    let record: Record = serde_json::from_str::<StoredRecord>(stored).unwrap().into();

    assert_eq!(record.fence.unwrap().state, FenceState::Held);
    assert_eq!(record.outage.unwrap().stage, Stage::Expiring);
    assert_eq!(record.replica.unwrap().time, Some(7));
}
