//! Computes a budget's expected and desired healthy pod counts.
//! Spec:
//! <https://kubernetes.io/docs/tasks/run-application/configure-pdb/#think-about-how-your-application-reacts-to-disruptions>.

use std::collections::BTreeMap;

use api::kinds::Kind;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::stateful_set::STATEFUL_SET;
use api::kinds::workload::percent;
use api::meta;
use api_json::Value;
use api_views::{OwnerReference, Pod, PodDisruptionBudget};

use crate::View;
use crate::lister::controller_of;
use crate::resource_ext::ResourceExt;

/// The pod counts that a budget requires.
pub(super) struct ExpectedPods {
    /// The expected number of pods.
    pub(super) pods: i64,
    /// The number of pods that must be healthy.
    pub(super) healthy: i64,
    /// Whether the counts needed a controller's scale but some pods have no controller. Those pods are not counted.
    pub(super) unmanaged: bool,
}

/// Why the scale of a pod's controller is unknown. The budget then allows no disruptions.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScaleError {
    #[error("found no controllers for pod {pod:?}")]
    NoController { pod: String },
    #[error("{resource} does not implement the scale subresource")]
    NotScalable { resource: String },
    #[error("{resource} {name:?} has no replica count; set the field that the CRD's specReplicasPath names")]
    NoReplicas { resource: String, name: String },
}

/// A controller's desired number of replicas.
struct Scale {
    uid: String,
    replicas: i64,
}

impl ExpectedPods {
    /// Computes the counts, or returns why they cannot be determined.
    pub(super) fn of(view: &dyn View, budget: &PodDisruptionBudget, pods: &[Pod]) -> Result<Self, ScaleError> {
        let unmanaged = pods.iter().any(|pod| pod.controller_ref().is_none());
        match (budget.spec().max_unavailable(), budget.spec().min_available()) {
            (Value::Null, Value::Null) => Ok(Self { pods: 0, healthy: 0, unmanaged: false }),
            (Value::Null, min_available @ Value::String(_)) => {
                let total = total_scale(view, pods)?;
                Ok(Self { pods: total, healthy: percent::of(min_available, total, true), unmanaged })
            }
            (Value::Null, min_available) => {
                let total = i64::try_from(pods.len()).unwrap_or(i64::MAX);
                Ok(Self { pods: total, healthy: min_available.as_i64().unwrap_or_default(), unmanaged: false })
            }
            (max_unavailable, _) => {
                let total = total_scale(view, pods)?;
                Ok(Self { pods: total, healthy: (total - percent::of(max_unavailable, total, true)).max(0), unmanaged })
            }
        }
    }
}

/// Returns the sum of the replicas of the pods' controllers.
fn total_scale(view: &dyn View, pods: &[Pod]) -> Result<i64, ScaleError> {
    let mut replicas_by_uid = BTreeMap::new();
    for pod in pods {
        let Some(owner) = pod.controller_ref() else { continue };
        let scale = scale_of(view, pod, owner)?;
        replicas_by_uid.insert(scale.uid, scale.replicas);
    }
    Ok(replicas_by_uid.into_values().fold(0, i64::saturating_add))
}

/// Returns the scale of the pod's controller, or of the Deployment that owns that controller.
fn scale_of(view: &dyn View, pod: &Pod, owner: &OwnerReference) -> Result<Scale, ScaleError> {
    let missing = || ScaleError::NoController { pod: pod.name().to_owned() };
    let kind = served_kind(view, owner.api_version(), owner.kind()).ok_or_else(missing)?;
    if kind.subresource("scale").is_none() {
        return Err(ScaleError::NotScalable { resource: kind.group_resource() });
    }

    let controller = view.get(kind.stored(), pod.namespace(), owner.name());
    let controller = controller.filter(|object| meta::uid(object) == owner.uid()).ok_or_else(missing)?;

    // During a rollout, the ReplicaSets add up to more than the Deployment's replicas, and would inflate the count.
    if kind.is(&REPLICA_SET)
        && let Some(parent) = controller_of(&controller).filter(|parent| parent.kind() == DEPLOYMENT.kind())
        && let Some(deployment) = view.deployments().get(pod.namespace(), parent.name())
        && deployment.uid() == parent.uid()
    {
        return Ok(Scale { uid: parent.uid().to_owned(), replicas: deployment.spec().replicas() });
    }

    // Reconcilers cannot call a conversion webhook, so such an object is read in the version in which it is stored.
    let converts = kind.custom().is_some_and(|custom| custom.converts);
    let stored = served_kind(view, meta::api_version(&controller), kind.kind()).unwrap_or(kind.stored());
    let version = if converts && stored.subresource("scale").is_some() { stored } else { kind };

    match desired_replicas(version, &controller) {
        Some(replicas) => Ok(Scale { uid: owner.uid().to_owned(), replicas }),
        None => Err(ScaleError::NoReplicas { resource: kind.group_resource(), name: owner.name().to_owned() }),
    }
}

/// Looks up a kind. An old reference to a built-in workload may name a version that is no longer served.
fn served_kind<'a>(view: &'a dyn View, api_version: &str, kind: &str) -> Option<&'a Kind> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    match (group, kind) {
        ("apps" | "extensions", "ReplicaSet") => Some(&REPLICA_SET),
        ("apps", "StatefulSet") => Some(&STATEFUL_SET),
        _ => view.catalog().by_kind(group, version, kind),
    }
}

/// Returns the `spec.replicas` of a stored object's `scale` subresource, or `None` if the object lacks that field.
pub(super) fn desired_replicas(kind: &Kind, object: &Value) -> Option<i64> {
    let Some(custom) = kind.custom() else { return object["spec"]["replicas"].as_i64() };

    // The CRD may have gained a default since the object was stored.
    let mut served = object.clone();
    kind.from_storage(&mut served);
    served.pointer(&custom.scale.as_ref()?.spec)?.as_i64()
}
