//! Sets the conditions of unreachable nodes to Unknown, taints nodes by their conditions, and deletes the Nodes of
//! former members.
//! Spec: <https://kubernetes.io/docs/concepts/architecture/nodes/#node-controller>,
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/#taint-based-evictions>.
//!
//! A node is alive if it is a reachable member or, like a virtual kubelet, has a fresh Lease. If only its control
//! process is down, the node is not ready, but its pods keep serving and get the same toleration as on a node that
//! reports NotReady. Eviction is in [`crate::taint_eviction`].

mod conditions;
mod lease;
mod pods;
mod taints;

use api::kinds::lease::LEASE;
use api::kinds::node::{MEMBER_ID, NODE};
use api::meta;
use api_json::json;
use api_views::{Node, Taint};
use jiff::{SignedDuration, Timestamp};

use crate::node::reachability::{MEMBER_GRACE, UNFIT, unfit_taint};
use crate::resource_ext::ResourceExt;
use crate::view::Outage;
use crate::workload::PendingEvent;
use crate::{Action, Change, Cluster, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The node lifecycle controller.
pub const CONTROLLER: Controller = Controller {
    name: "node-lifecycle",
    account: "node-controller",
    watches: &[
        Watch { kinds: Kinds::One(&NODE), keys: change::itself },
        Watch { kinds: Kinds::One(&LEASE), keys: of_lease },
    ],
    on_cluster_change: of_members,
    reconcile,
};

/// The Lease age at which a non-member node counts as down: upstream's node-monitor-grace-period, rounded up.
const LEASE_GRACE: SignedDuration = SignedDuration::from_secs(50);

/// The most that a taint is backdated: the time to detect an outage and write the taint. If the outage is older, the
/// data plane was reachable until now, so pods get their full toleration.
const MAX_BACKDATE: SignedDuration = SignedDuration::from_secs(5);

/// How long the pods of a site that is cut off are not evicted. Home and office lines drop for a minute or so, and the
/// pods keep running meanwhile.
const SITE_GRACE: SignedDuration = SignedDuration::from_secs(120);

/// The namespace of node Leases.
const LEASES: &str = "kube-node-lease";

fn of_members(cluster: &Cluster, keys: &mut Vec<Key>) {
    keys.extend(cluster.members.iter().map(|member| Key::new("", &member.name)));
}

/// Enqueues a Lease's node. This matters only for a node that is marked down; otherwise a timer rechecks it.
fn of_lease(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.namespace() == LEASES {
        keys.push(Key::new("", change.name()));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(node) = view.nodes().get("", &key.name) else { return Plan::default() };
    if is_former(view.cluster(), &node) {
        return Plan { actions: vec![Action::delete(&NODE, node.as_value())], wake_at: None };
    }

    let down_at = down_at(view, &node);
    let is_down = down_at.is_some_and(|at| at <= now);
    let wake_at = down_at.filter(|at| *at > now);

    let member = view.cluster().member(&key.name);
    let outage = member.and_then(|member| member.outage);
    let has_data_plane = outage.is_some_and(|outage| outage.data_plane_reachable);
    let site_grace_end = outage.filter(|outage| outage.is_site_cut_off).map(|outage| after(outage.since, SITE_GRACE));
    let site_grace_end = site_grace_end.filter(|at| *at > now);

    let mut actions = Vec::new();
    if is_down && let Some(unknown) = conditions::unknown(&node, now) {
        let patch = Patch::Merge(json!({ "status": { "conditions": unknown } }));
        actions.push(patched(&node, "status", patch));
        actions.push(not_ready_event(&node));
    } else if let Some(desired) = taints::desired(&node, member, site_grace_end.is_none(), taint_time(outage, now)) {
        // Two writes to one object would conflict. Write the conditions first, and the taints in the run that this
        // triggers.
        let event = ejection_event(&node, &desired);
        let patch = patched(&node, "", Patch::Merge(json!({ "spec": { "taints": desired } })));
        actions.push(event.into_iter().fold(patch, Action::then));
    }

    let is_lost = is_down && !has_data_plane;
    let pod_plan = if is_lost { pods::mark_not_ready(view, &key.name, now) } else { Plan::default() };
    actions.extend(pod_plan.actions);

    let lease_plan = outage.map(|outage| lease::shorten(view, &key.name, outage, now)).unwrap_or_default();
    actions.extend(lease_plan.actions);

    Plan {
        actions,
        wake_at: [wake_at, site_grace_end, pod_plan.wake_at, lease_plan.wake_at].into_iter().flatten().min(),
    }
}

/// Returns whether the node's member has left or was removed.
fn is_former(cluster: &Cluster, node: &Node) -> bool {
    let id = node.annotation(MEMBER_ID);
    id.is_some_and(|id| !cluster.members.is_empty() && !cluster.members.iter().any(|member| member.id == id))
}

/// Returns when the node counts as down, or `None` while it is reachable.
fn down_at(view: &dyn View, node: &Node) -> Option<Timestamp> {
    if let Some(member) = view.cluster().member(node.name()) {
        return member.outage.map(|outage| after(outage.since, MEMBER_GRACE));
    }

    let lease = view.leases().get(LEASES, node.name())?;
    let renewed = meta::parse_time(lease.spec().renew_time())?;

    // A fresh Lease is checked again when it would expire. A node whose clock is ahead must not count as down.
    Some(after(renewed.max(view.rebase(renewed)), LEASE_GRACE))
}

/// Returns `timeAdded` for a new taint. For an unreachable node, this is the start of the outage.
fn taint_time(outage: Option<Outage>, now: Timestamp) -> Timestamp {
    outage.map_or(now, |outage| outage.since.clamp(after(now, -MAX_BACKDATE), now))
}

fn after(at: Timestamp, wait: SignedDuration) -> Timestamp {
    at.checked_add(wait).unwrap_or(Timestamp::MAX)
}

fn patched(node: &Node, part: &'static str, patch: Patch) -> Action {
    Action::Patch {
        target: Target::of(&NODE, node.as_value()),
        part,
        patch,
        only: Preconditions::unchanged(node.as_value()),
    }
}

fn not_ready_event(node: &Node) -> Action {
    let message = format!("Node {} status is now: NodeNotReady", node.name());
    PendingEvent::normal("NodeNotReady", message).record(node, "node-controller")
}

/// Returns the event for new taints that eject a node or end its ejection.
fn ejection_event(node: &Node, taints: &[Taint]) -> Option<Action> {
    let name = node.name();
    let event = match (unfit_taint(node).is_some(), taints.iter().any(|taint| taint.key() == UNFIT)) {
        (false, true) => PendingEvent::warning(
            "NodeEjected",
            format!("Traffic and pods avoid node {name}, because its network is broken. `mesh status` names the fault"),
        ),
        (true, false) => PendingEvent::normal("NodeReturned", format!("Node {name} gets traffic and pods again")),
        _ => return None,
    };
    Some(event.record(node, "node-controller"))
}

#[cfg(test)]
mod tests;
