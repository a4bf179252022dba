//! Replaces the pods of an ejected node that stays broken (ADR 170).
//!
//! Their clients cannot reach them, so they get their toleration of an unreachable node. They may still be of some use,
//! so only those are evicted that a controller can replace on another node.

use api::kinds::pod::NODE_INDEX;
use api_json::json;
use api_views::{Node, Pod, Taint, TaintRef};
use jiff::Timestamp;

use super::{Tolerance, UNREACHABLE, early};
use crate::node::reachability::unfit_taint;
use crate::resource_ext::ResourceExt;
use crate::workload::sooner;
use crate::{Plan, View};

/// Evicts the pods that are due, and wakes up for the next.
pub(super) fn evict(view: &dyn View, node: &Node, now: Timestamp) -> Plan {
    let lost_at = view.cluster().member(node.name()).and_then(|member| member.ejection.pods_lost_at);

    // Without the taint, a replacement could land on the same node.
    let (Some(lost_at), Some(unfit)) = (lost_at, unfit_taint(node)) else { return Plan::default() };
    let could_return =
        |pod: &Pod| pod.spec().tolerations().iter().any(|toleration| toleration.tolerates(TaintRef::from(unfit)));

    let unreachable: Taint = json!({ "key": UNREACHABLE, "effect": "NoExecute" }).into();
    let (deleted, pods): (Vec<Pod>, Vec<Pod>) =
        view.pods().by_index(NODE_INDEX, node.name()).partition(Pod::is_being_deleted);

    let mut due = Vec::new();
    let mut wake_at = None;
    for pod in pods.into_iter().filter(|pod| is_replaceable(pod) && !could_return(pod)) {
        let deadline = Tolerance::wait(&pod, &[&unreachable]).and_then(|wait| lost_at.checked_add(wait).ok());
        match deadline {
            Some(deadline) if deadline <= now => due.push(pod),
            _ => wake_at = sooner(wake_at, deadline),
        }
    }

    let mut plan = if due.is_empty() { Plan::default() } else { early::evict_replaceable(view, due, &deleted, now) };
    plan.wake_at = sooner(plan.wake_at, wake_at);
    plan
}

/// A finished pod has no clients, and its logs are still of use.
fn is_replaceable(pod: &Pod) -> bool {
    pod.controller_ref().is_some() && !matches!(pod.status().phase(), "Succeeded" | "Failed")
}

#[cfg(test)]
mod tests {
    use api::kinds::node::NODE;
    use api::kinds::pod::POD;
    use api_json::Value;

    use super::super::CONTROLLER;
    use super::*;
    use crate::Key;
    use crate::node::reachability::UNFIT;
    use crate::view::{Ejection, Member};
    use crate::world::World;

    /// The node `a` is ejected, and `b` is fit.
    fn world(pod: Value, is_failing: bool) -> World {
        let node = |name: &str, taints: Value| {
            let status = json!({ "allocatable": { "cpu": "2", "pods": "10" } });
            json!({ "metadata": { "labels": { "disk": name } }, "spec": { "taints": taints }, "status": status })
        };
        let pods_lost_at = is_failing.then_some(Timestamp::UNIX_EPOCH);
        let ejection = Ejection { from_pods: true, from_api: false, pods_lost_at };

        World::default()
            .member(Member { name: "a".into(), ejection, ..Member::default() })
            .with(&NODE, "", "a", node("a", json!([{ "key": UNFIT, "effect": "NoSchedule" }])))
            .with(&NODE, "", "b", node("b", json!([])))
            .with(&POD, "n", "p", pod)
    }

    fn pod(change: fn(&mut Value)) -> Value {
        let owner =
            json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u-r", "controller": true });
        let toleration = json!({ "key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 10 });

        let mut pod = json!({ "metadata": { "ownerReferences": [owner] }, "spec": { "nodeName": "a", "tolerations": [toleration] } });
        change(&mut pod);
        pod
    }

    fn is_evicted(world: &World) -> bool {
        world.planned(&CONTROLLER, &Key::new("", "a")).iter().any(|action| action.contains("Marking for deletion"))
    }

    #[test]
    fn pod_waits_for_its_toleration_and_only_while_the_fault_lasts() {
        let waiting = world(pod(|_| {}), true).at(9);
        assert!(!is_evicted(&waiting));
        assert_eq!(waiting.plan(&CONTROLLER, &Key::new("", "a")).wake_at, Timestamp::from_second(10).ok());

        assert!(is_evicted(&waiting.at(10)));
        assert!(!is_evicted(&world(pod(|_| {}), false).at(10)));
    }

    #[test]
    fn pod_that_would_not_run_elsewhere_stays() {
        let cases = [
            ("no controller", pod(|pod| pod["metadata"] = json!({}))),
            ("finished", pod(|pod| pod["status"] = json!({ "phase": "Succeeded" }))),
            ("fits nowhere else", pod(|pod| pod["spec"]["nodeSelector"] = json!({ "disk": "a" }))),
            (
                "as of a DaemonSet",
                pod(|pod| pod["spec"]["tolerations"] = json!([{ "key": UNREACHABLE, "operator": "Exists" }])),
            ),
            (
                "tolerates the taint",
                pod(|pod| pod["spec"]["tolerations"] = json!([{ "operator": "Exists", "tolerationSeconds": 10 }])),
            ),
        ];

        for (case, pod) in cases {
            assert!(!is_evicted(&world(pod, true).at(3600)), "{case}");
        }
    }
}
