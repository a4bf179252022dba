//! DefaultTolerationSeconds: how long a new pod stays on an unreachable node.
//!
//! Evicting a pod early helps only if a replacement can start on another node. Every other pod waits for its node.

use std::collections::BTreeSet;

use api::kinds::pod::tolerations;
use api_views::{NodeSelectorRequirement, Pod};
use store::View;

use super::pod::bound_volume;
use crate::Config;

/// API version and kind of the controllers that replace a pod without waiting for it to terminate.
const REPLACING: [(&str, &str); 2] = [("apps/v1", "ReplicaSet"), ("v1", "ReplicationController")];

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Adds the default tolerations that a new pod lacks.
pub(super) fn fill(config: &Config, view: &View, pod: &mut Pod) {
    let is_replaceable = has_replacing_controller(pod) && !is_pinned(pod) && !has_node_bound_volume(view, pod);
    let seconds =
        if is_replaceable { config.replaceable_toleration_seconds } else { config.unreachable_toleration_seconds };
    tolerations::fill(pod.as_value_mut(), seconds);
}

fn has_replacing_controller(pod: &Pod) -> bool {
    let mut controllers = pod.metadata().owner_references().iter().filter(|owner| owner.controller());
    controllers.any(|owner| REPLACING.contains(&(owner.api_version(), owner.kind())))
}

/// Whether the pod is pinned to a single node. Its replacement would be pinned to the same node.
fn is_pinned(pod: &Pod) -> bool {
    let spec = pod.spec();
    if !spec.node_name().is_empty() || spec.node_selector().contains_key(HOSTNAME) {
        return true;
    }

    let required = spec.affinity().node_affinity().required_during_scheduling_ignored_during_execution();
    let [term] = required.node_selector_terms() else { return false };
    term.match_expressions().iter().chain(term.match_fields()).any(names_one_node)
}

fn names_one_node(requirement: &NodeSelectorRequirement) -> bool {
    [HOSTNAME, "metadata.name"].contains(&requirement.key())
        && requirement.operator() == "In"
        && requirement.values().len() == 1
}

/// Returns whether a volume ties the pod to a node. A claim that is not bound yet counts, because it may get a local
/// volume.
fn has_node_bound_volume(view: &View, pod: &Pod) -> bool {
    let volumes = pod.spec().volumes();
    if volumes.iter().any(|volume| volume.host_path_opt().is_some()) {
        return true;
    }

    let claims: BTreeSet<&str> =
        volumes.iter().filter_map(|volume| volume.persistent_volume_claim().claim_name_opt()).collect();
    claims.into_iter().any(|claim| {
        let Some(volume) = bound_volume(view, pod.metadata().namespace(), claim) else { return true };
        volume.spec().node_affinity_opt().is_some() || volume.spec().host_path_opt().is_some()
    })
}
