//! The pod garbage collector: deletes the pods of deleted or out-of-service nodes, replicas that a node shutdown
//! terminated, and terminated pods above a threshold.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#pod-garbage-collection>.
//!
//! A node counts as deleted only if it has neither a Node object nor a member, because a member recreates its Node.
//! Unscheduled pods need no handling, because the API server deletes them immediately.

use api::kinds::node::NODE;
use api::kinds::pod::{self, Condition, NODE_INDEX, POD, is_terminal};
use api::{condition, meta};
use api_json::json;
use api_views::{Node, OwnerReference, Pod};
use jiff::{SignedDuration, Timestamp};

use crate::resource_ext::ResourceExt;
use crate::workload::sooner;
use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The pod garbage collector.
pub const CONTROLLER: Controller = Controller {
    name: "pod-garbage-collector",
    account: "pod-garbage-collector",
    watches: &[Watch { kinds: Kinds::One(&NODE), keys: of_nodes }, Watch { kinds: Kinds::One(&POD), keys: of_pods }],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// How long a node may be missing before its pods are deleted. Same as upstream.
const QUARANTINE: SignedDuration = SignedDuration::from_secs(40);

/// The number of terminated pods that are retained. Same as upstream.
const MAX_TERMINATED: usize = 12_500;

/// The maximum number of pods deleted per run.
const BURST: usize = 500;

/// The key for all terminated pods. It is not a valid node name.
const TERMINATED_KEY: &str = "ended/";

/// The taint with which an operator marks a node as shut down.
pub(crate) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

fn of_nodes(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(Key::new("", change.name()));
}

/// Enqueues the pod's node, the key for terminated pods if the pod is terminal, and the pod itself if it is to be deleted.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(pod) = change.after_as::<Pod>() else { return };

    if pod.is_being_deleted() || change.before_as::<Pod>().is_none() || is_terminal(pod.as_value()) {
        keys.push(Key::new("", pod.spec().node_name()));
    }
    if is_terminal(pod.as_value()) {
        keys.push(Key::new("", TERMINATED_KEY));
    }
    if is_replica_lost_to_shutdown(&pod) {
        change::itself(change, keys);
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    if !key.namespace.is_empty() {
        // Only the key of a single pod has a namespace.
        let lost = view.pods().get(&key.namespace, &key.name).filter(is_replica_lost_to_shutdown);
        return Plan { actions: lost.iter().map(remove).collect(), wake_at: None };
    }

    match key.name.as_str() {
        TERMINATED_KEY => Plan { actions: collect_terminated(view), wake_at: None },
        "" => Plan::default(),
        node => match view.nodes().get("", node) {
            Some(object) => Plan { actions: collect_out_of_service(view, &object), wake_at: None },
            None if is_gone(view, node) => collect_orphaned(view, node, now),
            None => Plan::default(),
        },
    }
}

/// Force-deletes the terminating pods of an out-of-service node.
fn collect_out_of_service(view: &dyn View, node: &Node) -> Vec<Action> {
    let has_taint = |key: &str| node.spec().taints().iter().any(|taint| taint.key() == key);
    if condition::holds(node.as_value(), "Ready") || !has_taint(OUT_OF_SERVICE) {
        return Vec::new();
    }

    let pods = view.pods().by_index(NODE_INDEX, node.name()).filter(|pod| pod.is_being_deleted());
    pods.take(BURST).map(|pod| remove(&pod)).collect()
}

/// Returns whether a node is certainly not a member. The membership must be known, because a wrong guess would delete
/// running pods.
fn is_gone(view: &dyn View, node: &str) -> bool {
    let cluster = view.cluster();
    !cluster.members.is_empty() && cluster.member(node).is_none()
}

/// Marks the pods of a deleted node as Failed, then deletes them.
fn collect_orphaned(view: &dyn View, node: &str, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    for pod in view.pods().by_index(NODE_INDEX, node).take(BURST) {
        if is_terminal(pod.as_value()) && condition::of(pod.as_value(), "DisruptionTarget").is_some() {
            plan.actions.push(remove(&pod));
            continue;
        }

        let at = quarantine_end(view, &pod, now);
        if at <= now {
            plan.actions.push(if is_terminal(pod.as_value()) { remove(&pod) } else { mark_failed(&pod, now) });
        } else {
            plan.wake_at = sooner(plan.wake_at, Some(at));
        }
    }
    plan
}

/// Returns when the pod's quarantine expires. The Node's deletion time is not recorded, so the wait starts at the pod's
/// deletion timestamp, or else its creation.
fn quarantine_end(view: &dyn View, pod: &Pod, now: Timestamp) -> Timestamp {
    let times = [pod.metadata().deletion_timestamp(), pod.metadata().creation_timestamp()];
    let since = times.into_iter().find_map(meta::parse_time).unwrap_or(now);

    // A deletion timestamp lies one grace period after the request.
    let grace = SignedDuration::from_secs(pod.metadata().deletion_grace_period_seconds());
    let requested = view.rebase(since.saturating_sub(grace).unwrap_or(since));
    requested.saturating_add(grace.saturating_add(QUARANTINE)).unwrap_or(now)
}

fn mark_failed(pod: &Pod, now: Timestamp) -> Action {
    let mut changed = pod.clone();
    let disrupted = Condition {
        r#type: "DisruptionTarget",
        status: "True",
        reason: "DeletionByPodGC",
        message: "PodGC: node no longer exists",
        observed_generation: pod.metadata().generation(),
    };
    pod::set_condition(changed.as_value_mut(), disrupted, now);

    let conditions = changed.status().conditions();
    Action::Patch {
        target: Target::of(&POD, pod.as_value()),
        part: "status",
        patch: Patch::Merge(json!({ "status": { "phase": "Failed", "conditions": conditions } })),
        only: Preconditions::unchanged(pod.as_value()),
    }
}

/// Returns whether a pod is a replica that failed only because its node shut down. Its controller replaces it but never
/// deletes it. Upstream keeps these pods, but does not shut down gracefully by default.
fn is_replica_lost_to_shutdown(pod: &Pod) -> bool {
    let is_replica = |owner: &OwnerReference| ["ReplicaSet", "ReplicationController"].contains(&owner.kind());
    ["Terminated", "NodeShutdown"].contains(&pod.status().reason())
        && is_terminal(pod.as_value())
        && pod.controller_ref().is_some_and(is_replica)
        && !pod.is_being_deleted()
}

/// Deletes the terminated pods above the threshold: evicted pods first, then the oldest.
fn collect_terminated(view: &dyn View) -> Vec<Action> {
    let succeeded = view.pods().selected("status.phase", "Succeeded");
    let failed = view.pods().selected("status.phase", "Failed");
    let surplus = (succeeded.len() + failed.len()).saturating_sub(MAX_TERMINATED);
    if surplus == 0 {
        return Vec::new();
    }

    let mut terminated: Vec<Pod> = succeeded.chain(failed).collect();
    let evicted = |pod: &Pod| pod.status().reason() == "Evicted";
    terminated.sort_by_cached_key(|pod| {
        (!evicted(pod), pod.metadata().creation_timestamp().to_owned(), pod.name().to_owned())
    });
    terminated.iter().take(surplus.min(BURST)).map(remove).collect()
}

/// Deletes a pod without a grace period, because no kubelet will terminate it.
fn remove(pod: &Pod) -> Action {
    Action::ForceDelete { target: Target::of(&POD, pod.as_value()), only: Preconditions::uid(pod.as_value()) }
}

#[cfg(test)]
mod tests {
    use api_json::Value;

    use super::*;
    use crate::view::Member;
    use crate::world::World;

    fn world() -> World {
        let member = Member { id: "1".into(), name: "member".into(), ..Member::default() };
        World::default().at(100).member(member)
    }

    fn pod(node: &str, status: Value, deleted: bool) -> Value {
        let mut metadata = json!({ "creationTimestamp": "1970-01-01T00:00:30Z" });
        if deleted {
            metadata["deletionTimestamp"] = "1970-01-01T00:00:40Z".into();
        }
        json!({ "metadata": metadata, "spec": { "nodeName": node }, "status": status })
    }

    fn check(world: &World, node: &str, expect: &[&str]) {
        let actions = world.planned(&CONTROLLER, &Key::new("", node));
        let short = |text: &String| text.split(" {").next().unwrap_or_default().to_owned();
        assert_eq!(actions.iter().map(short).collect::<Vec<_>>(), expect);
    }

    #[test]
    fn fails_then_deletes_pods_of_deleted_nodes() {
        let running = || pod("gone", json!({ "phase": "Running" }), false);
        check(&world().with(&POD, "n", "p", running()), "gone", &["patch pods n/p"]);
        let disrupted = json!({ "phase": "Failed", "conditions": [{ "type": "DisruptionTarget", "status": "True" }] });
        check(&world().with(&POD, "n", "p", pod("gone", disrupted, false)), "gone", &["remove pods n/p"]);
        check(&world().with(&POD, "n", "p", pod("member", json!({}), false)), "member", &[]);
        check(&world().with(&POD, "n", "p", running()).with(&NODE, "", "gone", json!({})), "gone", &[]);
        let unknown = World::default().at(100).with(&POD, "n", "p", running());
        check(&unknown, "gone", &[]);
        let young = world().at(60).with(&POD, "n", "p", running());
        check(&young, "gone", &[]);
        let wake_at = young.plan(&CONTROLLER, &Key::new("", "gone")).wake_at;
        assert_eq!(wake_at, Timestamp::from_second(70).ok());
    }

    #[test]
    fn deletes_replicas_that_a_shutdown_terminated() {
        let with = |owner: &str, reason: &str| {
            let mut pod = pod("member", json!({ "phase": "Failed", "reason": reason }), false);
            pod["metadata"]["ownerReferences"] =
                json!([{ "kind": owner, "name": "o", "uid": "o", "controller": true }]);
            world().with(&POD, "n", "p", pod)
        };
        let planned = |owner, reason| with(owner, reason).planned(&CONTROLLER, &Key::new("n", "p"));
        assert_eq!(planned("ReplicaSet", "Terminated"), ["remove pods n/p"]);
        assert_eq!(planned("ReplicaSet", "NodeShutdown"), ["remove pods n/p"]);
        assert!(planned("ReplicaSet", "Evicted").is_empty() && planned("Job", "Terminated").is_empty());
    }

    #[test]
    fn deletes_terminating_pods_of_out_of_service_node() {
        let node = |ready: &str| {
            json!({ "spec": { "taints": [{ "key": OUT_OF_SERVICE, "effect": "NoExecute" }] },
                    "status": { "conditions": [{ "type": "Ready", "status": ready }] } })
        };
        let with = |ready: &str, deleted: bool| {
            let pod = pod("off", json!({ "phase": "Running" }), deleted);
            world().with(&NODE, "", "off", node(ready)).with(&POD, "n", "p", pod)
        };
        check(&with("Unknown", true), "off", &["remove pods n/p"]);
        check(&with("Unknown", false), "off", &[]);
        check(&with("True", true), "off", &[]);
    }
}
