//! Tests the lines that a failure leaves in the log.

use api::kinds::storage_class::LOCAL_NODE;
use api_json::{Value, json};
use api_views::{PersistentVolume, Pod};

use super::workloads::volume_moved;
use super::*;

#[test]
fn each_change_of_the_cluster_is_reported_once() {
    let start = Instant::now();
    let mut tracker = ClusterTracker::default();
    let mut check = |second: u64, observation: &Observation, expected: &[&str]| {
        let entries = tracker.update(observation.clone(), start + Duration::from_secs(second));
        assert_eq!(entries.iter().map(|entry| entry.message.as_str()).collect::<Vec<_>>(), expected);
    };

    let voter = MemberState { role: Role::Voter, is_lost: false };
    let mut state = Observation {
        members: [("a".to_owned(), voter), ("b".to_owned(), voter)].into(),
        leader: Some("a".into()),
        problems: vec![Problem::warn("disk space", "the disk is full", "").on("a")],
    };
    check(0, &state, &["a is the leader", "problem began on a: the disk is full"]);
    check(1, &state, &[]);

    state.members.insert("a".into(), MemberState { is_lost: true, ..voter });
    state.leader = None;
    state.problems = vec![Problem::warn("voters", "a is unreachable", "").on("a")];
    check(10, &state, &["a is unreachable"]);

    state.members.insert("a".into(), MemberState { role: Role::Standby, is_lost: true });
    state.leader = Some("b".into());
    check(40, &state, &["a is no longer a voter", "b is the leader"]);

    state.members.insert("a".into(), MemberState { role: Role::Worker, is_lost: false });
    state.problems.clear();
    check(100, &state, &["a is reachable again after 1m 30s", "problem ended on a after 1m 40s: the disk is full"]);

    state.members.remove("a");
    check(110, &state, &["a is no longer a member"]);
}

fn pod(name: &str, owner: &str, node: &str, disruption: &str) -> Value {
    json!({
        "metadata": { "namespace": "n", "name": name, "ownerReferences": [{ "uid": owner, "controller": true }] },
        "spec": { "nodeName": node },
        "status": { "conditions": [{ "type": "DisruptionTarget", "status": disruption, "reason": "any\ntext" }] },
    })
}

#[test]
fn eviction_is_matched_with_one_replacement() {
    let changes = [
        (
            pod("p", "web", "a", "False"),
            pod("p", "web", "a", "True"),
            Some("pod n/p was evicted from a by a controller"),
        ),
        (pod("p", "web", "a", "True"), pod("p", "web", "a", "True"), None),
        (pod("q", "db", "", "False"), pod("q", "db", "b", "False"), None),
        (pod("r", "web", "", "False"), pod("r", "web", "b", "False"), Some("pod n/r on b replaces n/p from a")),
        (pod("s", "web", "", "False"), pod("s", "web", "b", "False"), None),
    ];

    let mut tracker = WorkloadTracker::default();
    for (old, new, expected) in changes {
        let entry = tracker.pod_changed(Pod::of(&old), Pod::of(&new), Instant::now());
        assert_eq!(entry.map(|entry| entry.message).as_deref(), expected);
    }
}

#[test]
fn moved_volume_is_named_by_its_claim() {
    let volume = |node: &str| {
        let claim = json!({ "namespace": "n", "name": "data" });
        json!({ "metadata": { "annotations": { (LOCAL_NODE): node } }, "spec": { "claimRef": claim } })
    };

    for (node, expected) in [("a", None), ("b", Some("volume n/data moved from a to b"))] {
        let entry = volume_moved(PersistentVolume::of(&volume("a")), PersistentVolume::of(&volume(node)));
        assert_eq!(entry.map(|entry| entry.message).as_deref(), expected);
    }
}
