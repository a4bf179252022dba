//! DefaultTolerationSeconds: how long a new pod stays on an unreachable node.
//!
//! Evicting a pod early helps only if a replacement can start on another node. Every other pod waits for its node.

use std::collections::BTreeSet;

use api::kinds::Kind;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::tolerations;
use api::kinds::read::{is_true, items, text};
use api::meta;
use api_json::Value;
use store::View;

use crate::{Config, object};

/// API version and kind of the controllers that replace a pod without waiting for it to terminate.
const REPLACING: [(&str, &str); 2] = [("apps/v1", "ReplicaSet"), ("v1", "ReplicationController")];

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Adds the default tolerations that a new pod lacks.
pub(super) fn fill(config: &Config, view: &View, pod: &mut Value) {
    let seconds = match has_replacing_controller(pod) && !is_pinned(pod) && !has_node_bound_volume(view, pod) {
        true => config.replaceable_toleration_seconds,
        false => config.unreachable_toleration_seconds,
    };
    tolerations::fill(pod, seconds);
}

fn has_replacing_controller(pod: &Value) -> bool {
    let mut controllers = meta::owner_references(pod).iter().filter(|owner| is_true(owner, "/controller"));
    controllers.any(|owner| REPLACING.contains(&(text(owner, "/apiVersion"), text(owner, "/kind"))))
}

/// Whether the pod is pinned to a single node. Its replacement would be pinned to the same node.
fn is_pinned(pod: &Value) -> bool {
    const TERMS: &str = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    let names_one_node = |requirement: &Value| {
        [HOSTNAME, "metadata.name"].contains(&text(requirement, "/key"))
            && text(requirement, "/operator") == "In"
            && items(requirement, "/values").len() == 1
    };
    let has_affinity = match items(pod, TERMS) {
        [term] => items(term, "/matchExpressions").iter().chain(items(term, "/matchFields")).any(names_one_node),
        _ => false,
    };
    has_affinity || !text(pod, "/spec/nodeName").is_empty() || pod["spec"]["nodeSelector"].get(HOSTNAME).is_some()
}

/// A claim that is not bound yet counts as node-bound, because it may get a local volume.
fn has_node_bound_volume(view: &View, pod: &Value) -> bool {
    let get = |kind: &Kind, name: &str| {
        view.get(&object::key(kind, meta::namespace(pod), name)).map(|one| object::decode(one))
    };
    let is_portable = |claim: &str| {
        let claim = get(&PERSISTENT_VOLUME_CLAIM, claim);
        let volume = claim.and_then(|claim| get(&PERSISTENT_VOLUME, text(&claim, "/spec/volumeName")));
        volume
            .is_some_and(|volume| ["nodeAffinity", "hostPath"].iter().all(|field| volume["spec"].get(field).is_none()))
    };
    let volumes = items(pod, "/spec/volumes");
    let claims: BTreeSet<&str> =
        volumes.iter().filter_map(|volume| volume.pointer("/persistentVolumeClaim/claimName")?.as_str()).collect();
    volumes.iter().any(|volume| volume.get("hostPath").is_some()) || !claims.into_iter().all(is_portable)
}
