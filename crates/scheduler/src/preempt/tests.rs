//! Tests of nominations, and of the property that preemption ends with the preemptor placed.

use api_json::{Value, json};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::tests::merge;
use crate::{Budget, Node, place};

/// Node names and zones. Each node has 4 CPUs.
const NODES: [(&str, &str); 3] = [("a", "east"), ("b", "east"), ("c", "west")];

/// A pod's demand besides CPU. Rules with a topology key select every pod.
#[derive(Clone, Copy, Debug)]
enum Rule {
    Plain,
    HostPort,
    ExclusiveClaim,
    Near(&'static str),
    Avoid(&'static str),
    Spread(&'static str),
}
use Rule::{Avoid, ExclusiveClaim, HostPort, Near, Plain, Spread};

fn pod(name: &str, priority: i32, cpus: u32, rule: Rule) -> Pod {
    let term = |key: &str| json!({ "topologyKey": key, "labelSelector": { "matchLabels": { "app": "x" } } });
    let required = |key: &str| json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term(key)] });

    let container = json!({ "resources": { "requests": { "cpu": cpus.to_string() } } });
    let mut spec = json!({ "priority": priority, "containers": [container] });
    match rule {
        Plain => {}
        HostPort => spec["containers"][0]["ports"] = json!([{ "hostPort": 80 }]),
        ExclusiveClaim => spec["volumes"] = json!([{ "persistentVolumeClaim": { "claimName": "data" } }]),
        Near(key) => spec["affinity"]["podAffinity"] = required(key),
        Avoid(key) => spec["affinity"]["podAntiAffinity"] = required(key),
        Spread(key) => {
            spec["topologySpreadConstraints"] = json!([term(key)]);
            spec["topologySpreadConstraints"][0]["whenUnsatisfiable"] = "DoNotSchedule".into();
        }
    }

    let metadata = json!({ "name": name, "namespace": "n", "uid": name, "labels": { "app": "x" } });
    Pod::read(&json!({ "metadata": metadata, "spec": spec })).unwrap()
}

fn on(node: &str, pod: Pod) -> Pod {
    Pod { node: node.to_owned(), ..pod }
}

fn terminating(pod: Pod) -> Pod {
    Pod { deleting: true, preempted: true, ..pod }
}

fn node(name: &str, zone: &str, change: &Value) -> Node {
    let mut node = json!({
        "metadata": { "name": name, "labels": { "host": name, "zone": zone } },
        "status": { "allocatable": { "cpu": "4", "pods": "20" } },
    });
    merge(&mut node, change);
    Node::read(&node).unwrap()
}

fn cluster() -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::default();
    for (name, zone) in NODES {
        snapshot.set_node(node(name, zone, &json!({})));
    }

    let claim = json!({
        "metadata": { "name": "data", "namespace": "n", "annotations": { "pv.kubernetes.io/bind-completed": "yes" } },
        "spec": { "accessModes": ["ReadWriteOncePod"], "volumeName": "disk" },
    });
    snapshot.storage.set_claim("n/data", Some(claim));
    snapshot.storage.set_volume("disk", Some(json!({ "metadata": { "name": "disk" } })));
    snapshot
}

fn feasible_nodes(pod: &Pod, snapshot: &ClusterSnapshot) -> String {
    NODES.iter().map(|(name, _)| *name).filter(|name| rejection_on(pod, name, snapshot).is_none()).collect()
}

/// Describes what preemption decides for a pod that fits nowhere.
fn decision(pod: &Pod, snapshot: &mut ClusterSnapshot) -> String {
    let mut why = place(pod, snapshot).unwrap_err();
    match preempt(pod, snapshot, &mut why) {
        Some(preemption) => format!("preempt on {}", preemption.node),
        None if why.clears_nomination() => "give up".to_owned(),
        None => "wait".to_owned(),
    }
}

#[test]
fn nominee_holds_back_conflicting_pods() {
    // The nominee's rule, the other pod's rule, and the nodes left to it at a lower and at the same priority.
    for (nominee_rule, rule, lower, equal) in [
        (Plain, Plain, "abc", "abc"),
        (HostPort, HostPort, "bc", "bc"),
        (Avoid("host"), Plain, "bc", "bc"),
        (Plain, Avoid("host"), "bc", "bc"),
        (Avoid("zone"), Plain, "c", "bc"),
        (Plain, Avoid("zone"), "c", "bc"),
        (Avoid("unset"), Avoid("unset"), "abc", "abc"),
        (Plain, Spread("host"), "bc", "bc"),
        (Spread("zone"), Plain, "c", "abc"),
        (ExclusiveClaim, ExclusiveClaim, "", "bc"),
    ] {
        let mut snapshot = cluster();
        snapshot.nominate(&Arc::new(pod("nominee", 5, 1, nominee_rule)), "a");

        let left = [4, 5, 6].map(|priority| feasible_nodes(&pod("other", priority, 1, rule), &snapshot));
        assert_eq!(left, [lower, equal, "abc"], "{nominee_rule:?} and {rule:?}");
    }
}

#[test]
fn affinity_and_anti_affinity_with_the_same_term_are_counted_apart() {
    let mut snapshot = cluster();
    snapshot.set_pod(on("a", pod("near", 0, 1, Near("host"))));
    snapshot.set_pod(on("b", pod("apart", 0, 1, Avoid("host"))));

    assert_eq!(feasible_nodes(&pod("new", 0, 1, Plain), &snapshot), "ac");
}

#[test]
fn preemptor_waits_only_for_a_node_that_can_take_it() {
    let tainted = json!({ "spec": { "taints": [{ "key": "lost", "effect": "NoSchedule" }] } });

    // The change to the nominated node (`None` deletes it), and the priority of the pod on node `b`.
    for (change, other_priority, expected) in [
        (Some(json!({})), 1, "wait"),
        (Some(tainted.clone()), 1, "preempt on b"),
        (Some(json!({ "spec": { "unschedulable": true } })), 1, "preempt on b"),
        (Some(json!({ "status": { "allocatable": { "cpu": "2" } } })), 1, "preempt on b"),
        (None, 1, "preempt on b"),
        (Some(tainted), 9, "give up"),
    ] {
        let mut snapshot = cluster();
        snapshot.set_pod(on("a", terminating(pod("victim", 0, 3, Plain))));
        snapshot.set_pod(on("b", pod("other", other_priority, 3, Plain)));
        snapshot.remove_node("c");

        let preemptor = Arc::new(pod("preemptor", 5, 3, Plain));
        snapshot.nominate(&preemptor, "a");
        match &change {
            Some(change) => _ = snapshot.set_node(node("a", "east", change)),
            None => snapshot.remove_node("a"),
        }

        assert_eq!(decision(&preemptor, &mut snapshot), expected, "{change:?}");
    }
}

#[test]
fn preemptor_gives_up_a_node_that_a_higher_priority_took() {
    let mut snapshot = cluster();
    for (name, _) in NODES {
        snapshot.set_pod(on(name, pod(name, 9, 2, Plain)));
    }
    let preemptor = Arc::new(pod("preemptor", 5, 3, Plain));
    snapshot.nominate(&preemptor, "a");

    assert_eq!(decision(&preemptor, &mut snapshot), "give up");
}

#[test]
fn search_continues_until_a_node_violates_no_budget() {
    let mut snapshot = ClusterSnapshot::default();
    for index in 0..=MAX_CANDIDATES {
        let name = index.to_string();
        let namespace = if index < MAX_CANDIDATES { "n" } else { "unprotected" };
        snapshot.set_node(node(&name, "east", &json!({})));
        snapshot.set_pod(Pod { namespace: namespace.into(), ..on(&name, pod(&name, 0, 4, Plain)) });
    }

    for (selector, expected) in [(json!({ "matchLabels": { "app": "x" } }), MAX_CANDIDATES), (json!({}), 0)] {
        let budget = json!({ "metadata": { "namespace": "n" }, "spec": { "selector": selector } });
        snapshot.budgets.insert("n/budget".into(), Budget::read(&budget));

        assert_eq!(decision(&pod("preemptor", 5, 1, Plain), &mut snapshot), format!("preempt on {expected}"));
    }
}

#[test]
fn shrinking_or_binding_elsewhere_frees_resources() {
    let mut snapshot = cluster();
    snapshot.assume(Arc::new(pod("p", 0, 2, Plain)), "a");

    for (node, cpus, expected) in [("a", 2, false), ("a", 3, false), ("a", 1, true), ("b", 2, true)] {
        assert_eq!(snapshot.is_freed_by(&on(node, pod("p", 0, cpus, Plain))), expected, "{cpus} CPUs on {node}");
    }
}

/// Binds the pending pods that fit.
fn bind_pending(pending: &mut Vec<Pod>, snapshot: &mut ClusterSnapshot) {
    for pod in std::mem::take(pending) {
        match place(&pod, snapshot) {
            Ok(placement) => snapshot.set_pod(on(&placement.node, pod)),
            Err(_) => pending.push(pod),
        }
    }
}

fn demand() -> impl Strategy<Value = (u32, Rule)> {
    let rules = vec![Plain, HostPort, ExclusiveClaim, Avoid("host"), Avoid("zone"), Spread("host"), Spread("zone")];
    (0..4u32, select(rules))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Every victim is replaced at once, and the other pods always get their turn before the preemptor.
    #[test]
    fn one_preemption_places_the_preemptor(others in vec((0..3, demand()), 1..10), (cpus, rule) in demand()) {
        let mut snapshot = cluster();
        let mut pending = Vec::new();
        for (index, (priority, (cpus, rule))) in others.into_iter().enumerate() {
            pending.push(pod(&index.to_string(), priority, cpus, rule));
        }
        bind_pending(&mut pending, &mut snapshot);

        let preemptor = Arc::new(pod("preemptor", 5, cpus, rule));
        let Err(mut why) = place(&preemptor, &snapshot) else { return Ok(()) };
        let Some(preemption) = preempt(&preemptor, &mut snapshot, &mut why) else { return Ok(()) };
        snapshot.nominate(&preemptor, &preemption.node);

        for victim in &preemption.victims {
            snapshot.set_pod(terminating(Pod::clone(victim)));
            let name = format!("{}-replacement", victim.name);
            pending.push(Pod { uid: name.clone(), name, ..on("", Pod::clone(victim)) });
            bind_pending(&mut pending, &mut snapshot);
        }

        for victim in &preemption.victims {
            if place(&preemptor, &snapshot).is_err() {
                prop_assert_eq!(decision(&preemptor, &mut snapshot), "wait");
            }
            snapshot.remove_pod(&victim.key());
            bind_pending(&mut pending, &mut snapshot);
        }

        prop_assert_eq!(place(&preemptor, &snapshot).map(|placement| placement.node), Ok(preemption.node));
    }
}
