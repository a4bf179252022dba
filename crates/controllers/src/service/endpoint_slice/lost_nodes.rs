//! Updates the slices of a lost or ejected node, without waiting for its pods to be marked as not ready.
//!
//! Marking takes one write per pod, and each would cause a write to a slice, which is sent to every node. Reading the
//! state of the members instead takes one write per slice, however many of its nodes were lost together.
//!
//! A node's change does not show which Services select its pods, so it enqueues one key for each of their namespaces.

use std::collections::BTreeSet;

use api::kinds::endpoint_slice::SERVICE_NAME;
use api::kinds::pod::NODE_INDEX;
use api_views::{Endpoint, EndpointSlice, Node, Pod};
use jiff::{SignedDuration, Timestamp};

use super::{is_managed, reconcile_service};
use crate::node::reachability::{self, has_unreachable_taint, unfit_taint};
use crate::resource_ext::ResourceExt;
use crate::service::service_pods;
use crate::{Action, Change, Key, Plan, View};

/// The name in a namespace's key. No Service can have it.
pub(super) const KEY_NAME: &str = "lost-nodes/";

/// The maximum number of slices that a namespace's key updates per run.
const BURST: usize = 1000;

/// How often a Service is checked while one of its nodes is unreachable but not yet tainted.
const RECHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(2);

/// Enqueues the namespaces of a node's pods when the unreachable or the unfit taint is added or removed.
pub(super) fn of_node(change: &dyn Change, keys: &mut Vec<Key>) {
    let taints = |node: Option<Node>| {
        node.map(|node| [has_unreachable_taint(&node), unfit_taint(&node).is_some()]).unwrap_or_default()
    };
    if taints(change.before_as::<Node>()) == taints(change.after_as::<Node>()) {
        return;
    }

    let pods = change.indexed::<Pod>(NODE_INDEX, change.name());
    let namespaces: BTreeSet<&str> = pods.iter().map(Pod::namespace).collect();
    keys.extend(namespaces.into_iter().map(|namespace| Key::new(namespace, KEY_NAME)));
}

/// Updates the slices in a namespace whose nodes were lost or ejected, or have returned.
pub(super) fn reconcile(view: &dyn View, namespace: &str, now: Timestamp) -> Plan {
    let members = view.cluster().members.iter();
    let lost_members = members.filter(|member| reachability::is_lost(member, now) || member.ejection.from_pods);
    let lost: BTreeSet<&str> = lost_members.map(|member| member.name.as_str()).collect();

    // Either it serves on a lost node, or it does not serve on another node, which may have returned.
    let may_be_stale = |endpoint: &Endpoint| endpoint.conditions().serving() == lost.contains(endpoint.node_name());

    let mut services = BTreeSet::new();
    for slice in managed_slices(view, namespace).filter(|slice| slice.endpoints().iter().any(may_be_stale)) {
        services.extend(slice.label(SERVICE_NAME).map(|name| Key::new(namespace, name)));
    }

    // A Service's own key may run at the same time. Preconditions make that safe for updates, but a slice could be
    // created twice. Each update enqueues the Service, which then does the rest.
    let planned = services.iter().flat_map(|service| reconcile_service(view, service, now).actions);
    let actions: Vec<Action> = planned.filter(|action| matches!(action, Action::Update { .. })).take(BURST).collect();

    Plan { wake_at: (actions.len() == BURST).then_some(now), actions }
}

/// Returns when to check a Service with these pods again, if one may start or stop serving without a change to the
/// unreachable taint.
///
/// That happens if its node returns before it is tainted, or is already tainted when this leader notices the outage.
pub(super) fn recheck_at(view: &dyn View, pods: &[Pod], now: Timestamp) -> Option<Timestamp> {
    let recheck_pod_at = |pod: &Pod| {
        let name = pod.spec().node_name();
        let lost_at = reachability::lost_at(view.cluster().member(name)?)?;
        if lost_at > now {
            return Some(lost_at);
        }

        let is_tainted = view.nodes().get("", name).is_some_and(|node| has_unreachable_taint(&node));
        if is_tainted { None } else { now.checked_add(RECHECK_INTERVAL).ok() }
    };

    pods.iter().filter(|pod| service_pods::is_ready(pod)).filter_map(recheck_pod_at).min()
}

/// Returns whether a slice of this controller in a namespace has a serving endpoint on a node.
pub(crate) fn has_serving_endpoint(view: &dyn View, namespace: &str, node: &str) -> bool {
    let serves = |endpoint: &Endpoint| endpoint.node_name() == node && endpoint.conditions().serving();
    managed_slices(view, namespace).any(|slice| slice.endpoints().iter().any(serves))
}

fn managed_slices<'a>(view: &'a dyn View, namespace: &'a str) -> impl Iterator<Item = EndpointSlice> + 'a {
    view.endpoint_slices().list(namespace).filter(|slice| is_managed(slice) && !slice.is_being_deleted())
}

#[cfg(test)]
mod tests;
