//! Evicts pods from nodes whose NoExecute taints they do not tolerate, or no longer tolerate.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.
//!
//! A pod on an unreachable node is only marked for deletion; it is removed once its kubelet confirms. Evictions from
//! unhealthy nodes are rate-limited as upstream (`rate_limit`).

mod early;
mod rate_limit;
mod tolerance;
mod unfit;

use std::cell::LazyCell;

use api::kinds::node::NODE;
use api::kinds::pod::{Condition, NODE_INDEX, POD, set_condition};
use api::meta;
use api_json::json;
use api_views::{Node, Pod, Taint};
use jiff::{SignedDuration, Timestamp};
use tolerance::Tolerance;

use crate::node::reachability::UNREACHABLE;
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, sooner};
use crate::{Action, Change, Cluster, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The taint eviction controller.
pub const CONTROLLER: Controller = Controller {
    name: "taint-eviction",
    account: "node-controller",
    watches: &[
        Watch { kinds: Kinds::One(&NODE), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: of_pod },
    ],
    on_cluster_change: of_members,
    reconcile,
};

/// The taint of a node that reports that it is not ready, as it does when it shuts down.
const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// A node's key handles all its pods, so enqueue it only when a pod is bound to it or changes its tolerations.
fn of_pod(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(pod) = change.after_as::<Pod>() else { return };
    let node = pod.spec().node_name();
    let is_same = |old: Pod| {
        old.spec().node_name() == pod.spec().node_name() && old.spec().tolerations() == pod.spec().tolerations()
    };

    if !node.is_empty() && !change.before_as::<Pod>().is_some_and(is_same) {
        keys.push(Key::new("", node));
    }
}

fn of_members(cluster: &Cluster, keys: &mut Vec<Key>) {
    keys.extend(cluster.members.iter().map(|member| Key::new("", &member.name)));
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(node) = view.nodes().get("", &key.name) else { return Plan::default() };

    // A node that has become unreachable too is simply dead.
    let is_unreachable =
        node.spec().taints().iter().any(|taint| taint.key() == UNREACHABLE && evicts(view, key, taint));
    let mut plan = evict_by_taints(view, key, &node, now);
    if !is_unreachable {
        let unfit_plan = unfit::evict(view, &node, now);
        plan.actions.extend(unfit_plan.actions);
        plan.wake_at = sooner(plan.wake_at, unfit_plan.wake_at);
    }
    plan
}

/// Evicts the pods of one node whose toleration has ended, as far as the rate limit allows, and wakes up for the next.
fn evict_by_taints(view: &dyn View, key: &Key, node: &Node, now: Timestamp) -> Plan {
    let taints: Vec<&Taint> = node.spec().taints().iter().filter(|taint| evicts(view, key, taint)).collect();
    let mut plan = Plan::default();
    if taints.is_empty() {
        return plan;
    }

    // Lazy, because this lists all nodes and every joining node is briefly tainted.
    let earliest = LazyCell::new(|| rate_limit::earliest(view, node, &taints, now));
    let (deleted, pods): (Vec<Pod>, Vec<Pod>) =
        view.pods().by_index(NODE_INDEX, &key.name).partition(Pod::is_being_deleted);

    let mut early_pods = Vec::new();
    for pod in pods {
        let Tolerance::Until(at) = Tolerance::of(view, &pod, &taints, now) else { continue };
        let at = at.max(local_deadline(view, key, &pod, &taints));
        if at > now {
            plan.wake_at = sooner(plan.wake_at, Some(at));
            continue;
        }

        if *earliest > now {
            // The limit applies to all of the node's pods.
            return Plan { actions: Vec::new(), wake_at: Some(*earliest) };
        }

        if early::is_early(view, &pod, &taints, at, now) {
            early_pods.push(pod);
        } else {
            plan.actions.extend(evict(&pod, now, &EVICTOR));
        }
    }

    if !early_pods.is_empty() {
        let early_plan = early::evict_replaceable(view, early_pods, &deleted, now);
        plan.actions.extend(early_plan.actions);
        plan.wake_at = sooner(plan.wake_at, early_plan.wake_at);
    }

    // Only a waiting pod needs the time, so a node without one is left as its owner wrote it.
    if plan.wake_at.is_some() {
        plan.actions.extend(date_taints(node, now));
    }
    plan
}

/// Sets `timeAdded` on the node's NoExecute taints that lack it, as those from `kubectl taint` do. Upstream counts from
/// a timer in memory instead. A stored time also survives a change of leader.
fn date_taints(node: &Node, now: Timestamp) -> Option<Action> {
    let is_undated = |taint: &Taint| taint.effect() == "NoExecute" && taint.time_added().is_empty();
    if !node.spec().taints().iter().any(is_undated) {
        return None;
    }

    // The field holds whole seconds. Round up, so that no toleration is cut short.
    let rounded_up = now.checked_add(SignedDuration::new(0, 999_999_999)).unwrap_or(now);
    let mut taints = node.spec().taints().to_vec();
    for taint in &mut taints {
        if is_undated(taint) {
            taint.set_time_added(meta::time(rounded_up));
        }
    }

    Some(Action::Patch {
        target: Target::of(&NODE, node.as_value()),
        part: "",
        patch: Patch::Merge(json!({ "spec": { "taints": taints } })),
        // The patch replaces the whole list, and must not undo a concurrent change to it.
        only: Preconditions::unchanged(node.as_value()),
    })
}

/// Returns whether a taint evicts. The unreachable taint is ignored while this leader can reach the node.
fn evicts(view: &dyn View, key: &Key, taint: &Taint) -> bool {
    let is_reachable = view.cluster().member(&key.name).is_some_and(|member| member.outage.is_none());
    taint.effect() == "NoExecute" && !(is_reachable && taint.key() == UNREACHABLE)
}

/// Returns the earliest eviction time by this leader's own record of the outage. `timeAdded` comes from another clock,
/// which may be wrong. A not-ready taint counts from the leader's start at the earliest, so that the pods of a cluster
/// that was switched off are not evicted while it boots.
fn local_deadline(view: &dyn View, key: &Key, pod: &Pod, taints: &[&Taint]) -> Timestamp {
    let outage = view.cluster().member(&key.name).and_then(|member| member.outage);
    let since = match outage {
        Some(outage) => Some(outage.since),
        None if taints.iter().all(|taint| taint.key() == NOT_READY) => view.cluster().leader_started_at,
        None => None,
    };

    match (since, Tolerance::wait(pod, taints)) {
        (Some(since), Some(wait)) => since.checked_add(wait).unwrap_or(Timestamp::MAX),
        _ => Timestamp::MIN,
    }
}

/// The Event and condition texts of an evicting controller.
pub(crate) struct Evictor {
    pub(crate) event: &'static str,
    pub(crate) component: &'static str,
    pub(crate) reason: &'static str,
    pub(crate) message: &'static str,
}

const EVICTOR: Evictor = Evictor {
    event: "TaintManagerEviction",
    component: "taint-eviction-controller",
    reason: "DeletionByTaintManager",
    message: "Taint manager: deleting due to NoExecute taint",
};

/// Deletes a pod, with an Event. The DisruptionTarget condition comes first, because a Job counts a pod as failed as
/// soon as it is being deleted.
pub(crate) fn evict(pod: &Pod, now: Timestamp, evictor: &Evictor) -> [Action; 2] {
    let disrupted = Condition {
        r#type: "DisruptionTarget",
        status: "True",
        reason: evictor.reason,
        message: evictor.message,
        observed_generation: pod.metadata().generation(),
    };
    let mut changed = pod.clone();
    set_condition(changed.as_value_mut(), disrupted, now);

    let patch = Patch::Merge(json!({ "status": { "conditions": changed.status().conditions() } }));
    let mark = Action::Patch {
        target: Target::of(&POD, pod.as_value()),
        part: "status",
        patch,
        only: Preconditions::unchanged(pod.as_value()),
    };
    let delete = Action::delete(&POD, pod.as_value());

    let message = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
    [PendingEvent::normal(evictor.event, message).record(pod, evictor.component), mark.then(delete)]
}

#[cfg(test)]
mod tests {
    use api_json::Value;

    use super::*;
    use crate::view::{Member, Outage};
    use crate::world::World;

    fn world(taint: Value, tolerations: Value, down_since: Option<i64>) -> World {
        let down_since = down_since.map(|at| Outage {
            since: Timestamp::from_second(at).unwrap(),
            data_plane_reachable: false,
            is_site_cut_off: false,
        });
        let member = Member { id: "1".into(), name: "a".into(), outage: down_since, ..Member::default() };
        World::default().member(member).with(&NODE, "", "a", json!({ "spec": { "taints": [taint] } })).with(
            &POD,
            "n",
            "p",
            json!({ "spec": { "nodeName": "a", "tolerations": tolerations } }),
        )
    }

    fn check(world: &World, evicted: bool, wake: Option<i64>) {
        let plan = world.plan(&CONTROLLER, &Key::new("", "a"));
        assert_eq!(
            (plan.actions.len(), plan.wake_at),
            (if evicted { 2 } else { 0 }, wake.map(|at| Timestamp::from_second(at).unwrap()))
        );
    }

    fn taint(key: &str, effect: &str) -> Value {
        json!({ "key": key, "effect": effect, "timeAdded": "1969-12-31T23:59:55Z" })
    }

    #[test]
    fn evicts_when_toleration_expires() {
        let exists = |seconds: Value| json!([{ "key": "k", "operator": "Exists", "tolerationSeconds": seconds }]);
        let own = || taint("k", "NoExecute");
        check(&world(own(), json!([]), None), true, None);
        check(&world(taint("k", "NoSchedule"), json!([]), None), false, None);
        check(&world(own(), exists(Value::Null), None), false, None);
        check(&world(own(), exists(json!(8)), None), false, Some(3));
        check(&world(own(), exists(json!(5)), None), true, None);
        check(&world(own(), json!([{ "key": "other", "operator": "Exists" }]), None), true, None);
    }

    fn tolerating(seconds: i64) -> Value {
        json!([{ "key": "k", "operator": "Exists", "tolerationSeconds": seconds }])
    }

    #[test]
    fn taint_without_a_time_counts_from_when_it_is_seen() {
        let key = Key::new("", "a");
        let undated = json!({ "key": "k", "effect": "NoExecute" });
        let patient = json!({ "spec": { "nodeName": "a", "tolerations": tolerating(3600) } });
        let seen = world(undated, tolerating(12), None).with(&POD, "n", "patient", patient).at(100);

        let dated = json!({ "key": "k", "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:40Z" });
        let patch = json!({ "spec": { "taints": [dated] } });
        assert_eq!(seen.planned(&CONTROLLER, &key), [format!("patch nodes a {patch}")]);

        let waiting = seen.with(&NODE, "", "a", patch).at(111);
        check(&waiting, false, Some(112));

        let due = waiting.at(112);
        check(&due, true, Some(3700));
        assert!(due.planned(&CONTROLLER, &key)[0].ends_with("Pod n/p"));
    }

    #[test]
    fn pod_that_arrives_after_the_taint_gets_its_full_toleration() {
        let tolerations = json!([{ "operator": "Exists", "tolerationSeconds": 12 }]);
        let bound = json!([{ "type": "PodScheduled", "status": "True", "lastTransitionTime": "1970-01-01T00:00:20Z" }]);
        let cases = [("k", json!([]), Some(22)), ("k", bound.clone(), Some(32)), (NOT_READY, bound, None)];

        for (key, conditions, wake) in cases {
            let pod = json!({
                "metadata": { "creationTimestamp": "1970-01-01T00:00:10Z" },
                "spec": { "nodeName": "a", "tolerations": tolerations },
                "status": { "conditions": conditions },
            });
            let world = world(taint(key, "NoExecute"), json!([]), None).with(&POD, "n", "p", pod).at(20);
            check(&world, wake.is_none(), wake);
        }
    }

    #[test]
    fn first_matching_toleration_decides() {
        let exists = |seconds: Option<i64>| json!({ "key": "k", "operator": "Exists", "tolerationSeconds": seconds });
        let cases = [(None, Some(8), None), (Some(8), None, Some(3)), (Some(9), Some(8), Some(4))];

        for (first, second, wake) in cases {
            check(&world(taint("k", "NoExecute"), json!([exists(first), exists(second)]), None), false, wake);
        }
    }

    #[test]
    fn taint_is_not_dated_unless_a_pod_waits() {
        let undated = || json!({ "key": "k", "effect": "NoExecute" });
        check(&world(undated(), json!([]), None), true, None);
        check(&world(undated(), tolerating(0), None), true, None);
        check(&world(undated(), json!([{ "operator": "Exists" }]), None), false, None);
    }

    #[test]
    fn dating_rounds_up_and_keeps_other_taints() {
        let other = json!({ "key": "k", "effect": "NoSchedule" });
        let old = taint("old", "NoExecute");
        let node = Node::from(json!({ "spec": { "taints": [other, old, { "key": "k", "effect": "NoExecute" }] } }));

        let action = date_taints(&node, Timestamp::from_millisecond(1).unwrap());
        let Some(Action::Patch { patch: Patch::Merge(patch), .. }) = action else { panic!("expected a patch") };
        let dated = json!({ "key": "k", "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:01Z" });
        assert_eq!(patch["spec"]["taints"], json!([other, old, dated]));
    }

    #[test]
    fn sets_one_disruption_condition_before_deleting() {
        for status in [json!({}), json!({ "conditions": [{ "type": "DisruptionTarget", "status": "False" }] })] {
            let pod = json!({ "spec": { "nodeName": "a" }, "status": status });
            let world = world(taint("k", "NoExecute"), json!([]), None).with(&POD, "n", "p", pod);
            let steps = world.plan(&CONTROLLER, &Key::new("", "a")).actions.pop().unwrap().split();
            let (Action::Patch { patch: Patch::Merge(patch), .. }, Some(Action::Delete { .. })) = steps else {
                panic!("expected a patch and then a deletion");
            };
            let conditions = patch["status"]["conditions"].as_array().unwrap();
            assert_eq!((conditions.len(), &conditions[0]["status"]), (1, &json!("True")));
        }
    }

    #[test]
    fn binding_or_toleration_change_enqueues_node() {
        let pod = |node: &str, key: &str, phase: &str| json!({ "spec": { "nodeName": node, "tolerations": [{ "key": key }] }, "status": { "phase": phase } });
        let rows = [
            (None, true),
            (Some(pod("", "k", "Running")), true),
            (Some(pod("a", "other", "Running")), true),
            (Some(pod("a", "k", "Pending")), false),
        ];
        for (old, wakes) in rows {
            let keys = World::keys(&CONTROLLER, &POD, "n", "p", old.clone(), Some(pod("a", "k", "Running")));
            assert_eq!(keys, Vec::from_iter(wakes.then(|| Key::new("", "a"))), "{old:?}");
        }
    }

    #[test]
    fn counts_outage_by_this_leaders_clock() {
        let unreachable = || taint(UNREACHABLE, "NoExecute");
        let ten = json!([{ "key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5 }]);
        check(&world(unreachable(), ten.clone(), Some(-5)), true, None);
        check(&world(unreachable(), ten.clone(), Some(-1)), false, Some(4));
        check(&world(unreachable(), ten, None), false, None);
    }

    #[test]
    fn time_while_the_cluster_was_off_does_not_count() {
        let tolerations = json!([{ "operator": "Exists", "tolerationSeconds": 5 }]);
        let with =
            |key: &str, started| world(taint(key, "NoExecute"), tolerations.clone(), None).leader_started_at(started);
        check(&with(NOT_READY, -1), false, Some(4));
        check(&with(NOT_READY, -5), true, None);
        check(&with("k", -1), true, None);
    }

    #[test]
    fn node_that_waits_for_others_is_checked_again_soon() {
        let lost = taint(UNREACHABLE, "NoExecute");
        let with_others = |taints: Value| {
            let world = world(lost.clone(), json!([]), Some(-5)).with(&NODE, "", "c", json!({}));
            world.with(&NODE, "", "b", json!({ "spec": { "taints": taints } }))
        };
        check(&with_others(json!([lost])), false, Some(10));
        check(&with_others(json!([])), true, None);
    }
}
