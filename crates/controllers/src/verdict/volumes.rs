//! Finds the claim that keeps a pod from running.

use api::kinds::persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, SELECTED_NODE};
use api::kinds::pod::claim_name;
use api::kinds::storage_class::LOCAL;
use api_views::{PersistentVolumeClaim, Pod};

use super::containers;
use super::context::Context;
use super::types::{Cause, Layer};
use crate::resource_ext::ResourceExt;

fn claims(pod: &Pod) -> impl Iterator<Item = String> {
    pod.spec().volumes().iter().filter_map(|volume| claim_name(pod.as_value(), volume.as_value()))
}

fn cause(pod: &Pod, claim: &str, what: &str) -> Cause {
    let message = format!("pod {} needs volume claim {claim}, {what}", pod.name());
    Cause::new(Layer::Volume, PERSISTENT_VOLUME_CLAIM.kind(), pod.namespace(), claim, message)
}

/// Returns whether the pod has a volume in its node's data directory.
pub(super) fn has_local(context: &Context<'_>, pod: &Pod) -> bool {
    let claims = claims(pod).filter_map(|name| context.view.persistent_volume_claims().get(pod.namespace(), &name));
    let mut volumes = claims.filter_map(|claim| context.view.persistent_volumes().get("", claim.spec().volume_name()));

    volumes.any(|volume| volume.spec().csi().driver() == LOCAL)
}

/// Reports a claim whose pods the node has stopped, because it holds no lease for the volume.
pub(super) fn fenced(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    let node = pod.spec().node_name();
    let fenced = context.observations.fenced_claims.get(node);
    let is_fenced = |claim: &String| fenced.is_some_and(|all| all.contains(&format!("{}/{claim}", pod.namespace())));
    let is_waiting = containers::statuses(pod).any(|status| status.state().waiting().reason() == "VolumeFenced");

    let claim = match claims(pod).find(is_fenced) {
        Some(claim) => claim,
        None if is_waiting => claims(pod).next()?,
        None => return None,
    };

    let fix = format!("reconnect {node} to a majority of the voters, and see `mesh volume list`");
    Some(cause(pod, &claim, &format!("which is fenced because {node} holds no lease for it")).with_fix(fix))
}

/// Finds a volume that only unreachable nodes can mount.
pub(super) fn on_lost_node(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    claims(pod).find_map(|name| {
        let claim = context.view.persistent_volume_claims().get(pod.namespace(), &name)?;
        let volume = context.view.persistent_volumes().get("", claim.spec().volume_name())?;

        let terms = volume.spec().node_affinity().required().node_selector_terms();
        let requirements = terms.iter().flat_map(|term| term.match_expressions().iter().chain(term.match_fields()));
        let allowed = requirements.filter(|requirement| requirement.operator() == "In");
        let nodes: Vec<&str> = allowed.flat_map(|allowed| allowed.values()).filter_map(|node| node.as_str()).collect();
        if !nodes.iter().all(|node| context.is_lost(node)) {
            return None;
        }

        let node = nodes.first()?;
        let message = format!("pod {} needs volume claim {name} on {node}, which is unreachable", pod.name());
        Some(Cause::of_node(node, message).with_fix(format!("start {node}, or see `mesh volume list` for a recovery")))
    })
}

/// Finds a claim without a volume. `scheduling_error` is the scheduler's reason for not placing the pod.
pub(super) fn unbound(context: &Context<'_>, pod: &Pod, scheduling_error: &str) -> Option<Cause> {
    let may_need_node = pod.spec().node_name().is_empty() && !scheduling_error.contains("volume");

    claims(pod).find_map(|name| {
        let Some(claim) = context.view.persistent_volume_claims().get(pod.namespace(), &name) else {
            return Some(cause(pod, &name, "which does not exist").with_fix("create the claim, or correct its name"));
        };

        match claim.status().phase() {
            "Bound" => None,
            "Lost" => Some(cause(pod, &name, "whose volume was deleted")),
            // The claim waits for the pod, and not the reverse.
            _ if may_need_node && waits_for_consumer(context, &claim) => None,
            _ => Some(cause(pod, &name, "which is not bound")),
        }
    })
}

fn waits_for_consumer(context: &Context<'_>, claim: &PersistentVolumeClaim) -> bool {
    let class = context.view.storage_classes().get("", claim.spec().storage_class_name());
    let binds_late = class.is_some_and(|class| class.volume_binding_mode() == "WaitForFirstConsumer");
    binds_late && claim.annotation(SELECTED_NODE).is_none()
}
