//! Derives a node's taints from its conditions and its member's fitness.
//! Spec: <https://kubernetes.io/docs/reference/labels-annotations-taints/#node-kubernetes-io-not-ready>.

use api::meta;
use api_json::json;
use api_views::{Node, Taint};
use jiff::Timestamp;

use crate::node::reachability::{UNFIT, UNREACHABLE};
use crate::resource_ext::ResourceExt;
use crate::view::Member;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Each condition type and status, with its NoSchedule taint.
const BY_CONDITION: &[(&str, &str, &str)] = &[
    ("Ready", "False", NOT_READY),
    ("Ready", "Unknown", UNREACHABLE),
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
];

/// The taints that also get the NoExecute effect.
const EVICTING: [&str; 2] = [NOT_READY, UNREACHABLE];

/// Returns the desired taints, or `None` if nothing changes. Other taints are preserved.
///
/// An unresponsive node with a reachable data plane is tainted not-ready rather than unreachable. New taints are dated
/// `since`, so that tolerations count from the start of the outage and not from the write. Without `may_evict`, no
/// NoExecute taint is added.
pub(super) fn desired(node: &Node, member: Option<&Member>, may_evict: bool, since: Timestamp) -> Option<Vec<Taint>> {
    let present = node.spec().taints();

    // A node that has not reported readiness yet keeps its initial taint.
    let is_new = node.condition("Ready").is_none();
    let stays = |taint: &&Taint| !is_managed(taint) || (is_new && taint.key() == NOT_READY);
    let mut desired: Vec<Taint> = present.iter().filter(stays).cloned().collect();

    for (key, effect) in required(node, member) {
        if let Some(existing) = present.iter().find(|taint| taint.key() == key && taint.effect() == effect) {
            desired.push(existing.clone());
        } else if effect != "NoExecute" || may_evict {
            desired.push(json!({ "key": key, "effect": effect, "timeAdded": meta::time(since) }).into());
        }
    }

    let has_added = desired.iter().any(|taint| !present.contains(taint));
    let has_removed = present.iter().any(|taint| !desired.contains(taint));
    (has_added || has_removed).then_some(desired)
}

/// Returns the taint keys and effects that the node's state requires.
fn required(node: &Node, member: Option<&Member>) -> Vec<(&'static str, &'static str)> {
    let reachable = member.and_then(|member| member.outage).is_some_and(|outage| outage.data_plane_reachable);

    let mut keys = Vec::new();
    for &(name, status, key) in BY_CONDITION {
        if node.condition(name).is_some_and(|condition| condition.status() == status) {
            keys.push(if reachable && key == UNREACHABLE { NOT_READY } else { key });
        }
    }
    if node.spec().unschedulable() {
        keys.push(UNSCHEDULABLE);
    }
    if member.is_some_and(|member| member.ejection.from_pods) {
        keys.push(UNFIT);
    }

    let evicting = keys.iter().filter(|key| EVICTING.contains(key)).map(|key| (*key, "NoExecute"));
    keys.iter().map(|key| (*key, "NoSchedule")).chain(evicting).collect()
}

/// Returns whether this controller manages the taint.
fn is_managed(taint: &Taint) -> bool {
    let key = taint.key();
    match taint.effect() {
        "NoSchedule" => {
            [UNSCHEDULABLE, UNFIT].contains(&key) || BY_CONDITION.iter().any(|(_, _, managed)| *managed == key)
        }
        "NoExecute" => EVICTING.contains(&key),
        _ => false,
    }
}
