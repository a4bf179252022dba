//! Table-driven tests of node conditions, taints and Node deletion.

use api::kinds::pod::POD;
use api_json::Value;

use super::*;
use crate::view::Member;
use crate::world::World;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn member(down_for: Option<i64>) -> Member {
    let outage = down_for.map(|seconds| Outage {
        since: after(NOW, SignedDuration::from_secs(-seconds)),
        data_plane_reachable: false,
        is_site_cut_off: false,
    });
    Member { id: "1".into(), name: "a".into(), outage, ..Member::default() }
}

fn node(ready: &str) -> Value {
    json!({ "status": { "conditions": [{ "type": "Ready", "status": ready }] } })
}

fn pod() -> Value {
    json!({ "spec": { "nodeName": "a" }, "status": { "conditions": [{ "type": "Ready", "status": "True" }] } })
}

/// Checks the start of each planned action and returns the wake-up time.
fn check(world: &World, expect: &[&str]) -> Option<Timestamp> {
    let actions = world.planned(&CONTROLLER, &Key::new("", "a"));
    let starts = actions.len() == expect.len() && actions.iter().zip(expect).all(|(one, start)| one.starts_with(start));
    assert!(starts, "{actions:?} instead of {expect:?}");
    world.plan(&CONTROLLER, &Key::new("", "a")).wake_at
}

#[test]
fn unreachable_member_becomes_unknown_with_unready_pods() {
    let world =
        |outage| World::default().member(member(outage)).with(&NODE, "", "a", node("True")).with(&POD, "n", "p", pod());
    assert_eq!(check(&world(None), &[]), None);
    assert_eq!(check(&world(Some(1)), &[]), Some(after(NOW, SignedDuration::from_secs(1))));
    check(&world(Some(3)), &["patch nodes a", "event NodeNotReady", "patch pods n/p"]);
}

#[test]
fn ejected_member_is_tainted_until_it_returns() {
    let mut ejected = member(None);
    ejected.ejection.from_pods = true;
    let world = World::default().member(ejected).with(&NODE, "", "a", node("True"));
    check(
        &world,
        &[r#"patch nodes a {"spec":{"taints":[{"effect":"NoSchedule","key":"mesh.dev/unfit","#, "event NodeEjected"],
    );

    let mut tainted = node("True");
    tainted["spec"] = json!({ "taints": [{ "key": "mesh.dev/unfit", "effect": "NoSchedule" }] });
    let world = World::default().member(member(None)).with(&NODE, "", "a", tainted);
    check(&world, &[r#"patch nodes a {"spec":{"taints":[]}}"#, "event NodeReturned"]);
}

#[test]
fn taints_follow_conditions_and_preserve_others() {
    let tainted = |ready: &str, taints: Value| {
        let mut node = node(ready);
        node["spec"] = json!({ "taints": taints });
        World::default().member(member(None)).with(&NODE, "", "a", node)
    };
    check(&tainted("True", json!([])), &[]);
    let own = json!({ "key": "own", "effect": "NoExecute" });
    let gone =
        json!({ "key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z" });
    check(
        &tainted("True", json!([own, gone])),
        &[r#"patch nodes a {"spec":{"taints":[{"effect":"NoExecute","key":"own"}]}}"#],
    );
    let both = json!([own, { "key": "node.kubernetes.io/not-ready", "effect": "NoSchedule" },
        { "key": "node.kubernetes.io/not-ready", "effect": "NoExecute" }]);
    check(&tainted("False", both), &[]);
    let made = json!({ "spec": { "taints": [{ "key": "node.kubernetes.io/not-ready", "effect": "NoSchedule" }] } });
    check(&World::default().member(member(None)).with(&NODE, "", "a", made), &[]);
    check(
        &tainted("Unknown", json!([])),
        &[r#"patch nodes a {"spec":{"taints":[{"effect":"NoSchedule","key":"node.kubernetes.io/unreachable""#],
    );
}

#[test]
fn backdates_taint_to_start_of_outage() {
    let unknown = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
    let conditions = unknown.map(|name| json!({ "type": name, "status": "Unknown" }));
    let node = json!({ "status": { "conditions": conditions } });
    let check = |outage, expect: &str| {
        let world = World::default().member(member(Some(outage))).with(&NODE, "", "a", node.clone());
        let actions = world.planned(&CONTROLLER, &Key::new("", "a"));
        assert!(
            actions.len() == 1 && actions[0].contains(&format!("\"timeAdded\":\"1969-12-31T{expect}Z\"")),
            "{actions:?}"
        );
    };
    check(3, "23:59:57");
    // The node was reachable until now, so only the detection time is counted.
    check(60, "23:59:55");
}

#[test]
fn deletes_only_nodes_of_former_members() {
    let node = |id: &str| json!({ "metadata": { "annotations": { MEMBER_ID: id } } });
    let world = |object| World::default().member(member(None)).with(&NODE, "", "a", object);
    check(&world(node("2")), &["delete nodes a"]);
    check(&world(node("1")), &[]);
    check(&world(json!({})), &[]);
    check(&World::default().with(&NODE, "", "a", node("2")), &[]);
}

#[test]
fn non_member_node_uses_lease() {
    let lease =
        |at: i64| json!({ "spec": { "renewTime": meta::micro_time(after(NOW, SignedDuration::from_secs(at))) } });
    let world = |at| World::default().with(&NODE, "", "a", node("True")).with(&LEASE, LEASES, "a", lease(at));
    assert_eq!(check(&world(-10), &[]), Some(after(NOW, SignedDuration::from_secs(40))));
    check(&world(-60), &["patch nodes a", "event NodeNotReady"]);
    check(&World::default().with(&NODE, "", "a", node("True")), &[]);
}

#[test]
fn pods_keep_serving_when_only_control_process_is_down() {
    let mut reachable = member(Some(60));
    reachable.outage = reachable.outage.map(|outage| Outage { data_plane_reachable: true, ..outage });
    let world =
        |node| World::default().member(reachable.clone()).with(&NODE, "", "a", node).with(&POD, "n", "p", pod());
    check(&world(node("True")), &["patch nodes a", "event NodeNotReady"]);
    let unknown = |name| json!({ "type": name, "status": "Unknown" });
    let conditions = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"].map(unknown);
    let actions = json!({ "status": { "conditions": conditions } });
    check(
        &world(actions),
        &[r#"patch nodes a {"spec":{"taints":[{"effect":"NoSchedule","key":"node.kubernetes.io/not-ready""#],
    );
}

#[test]
fn pods_of_a_site_that_is_cut_off_are_evicted_late() {
    let world = |seconds| {
        let mut member = member(Some(seconds));
        member.outage = member.outage.map(|outage| Outage { is_site_cut_off: true, ..outage });
        let node = json!({ "status": { "conditions": conditions::unknown(&node("True").into(), NOW) } });
        World::default().member(member).with(&NODE, "", "a", node).with(&POD, "n", "p", pod())
    };
    let evicts = |world: &World| world.planned(&CONTROLLER, &Key::new("", "a")).concat().contains("NoExecute");
    assert_eq!(
        check(&world(60), &["patch nodes a", "patch pods n/p"]),
        Some(after(NOW, SignedDuration::from_secs(60)))
    );
    assert_eq!([evicts(&world(60)), evicts(&world(120))], [false, true]);
}

#[test]
fn extended_lease_of_down_member_expires_as_upstream() {
    let world = |down_for, extended: &str| {
        let lease = json!({ "metadata": { "annotations": { "mesh.dev/extended": extended } } });
        World::default().member(member(down_for)).with(&NODE, "", "a", node("True")).with(&LEASE, LEASES, "a", lease)
    };
    let marked = ["patch nodes a", "event NodeNotReady"];

    assert_eq!(check(&world(None, "true"), &[]), None);
    assert_eq!(check(&world(Some(10), "true"), &marked), Some(after(NOW, SignedDuration::from_secs(20))));
    check(&world(Some(30), "true"), &[marked[0], marked[1], "patch leases kube-node-lease/a"]);
    assert_eq!(check(&world(Some(30), "false"), &marked), None);
}
