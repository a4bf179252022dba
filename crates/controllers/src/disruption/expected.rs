//! Computes a budget's expected and desired healthy pod counts.
//! Spec:
//! <https://kubernetes.io/docs/tasks/run-application/configure-pdb/#think-about-how-your-application-reacts-to-disruptions>.

use std::collections::BTreeMap;

use api::kinds::deployment::DEPLOYMENT;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::workload::{count, percent};
use api::meta;
use api_json::Value;
use api_views::{OwnerReference, Pod, PodDisruptionBudget};

use crate::View;
use crate::lister::controller_of;
use crate::view::Object;

/// The pod counts that a budget requires.
pub(super) struct ExpectedPods {
    /// The expected number of pods.
    pub(super) pods: i64,
    /// The number of pods that must be healthy.
    pub(super) healthy: i64,
    /// Whether the counts needed a controller's scale but some pods have no controller. Those pods are not counted.
    pub(super) unmanaged: bool,
}

impl ExpectedPods {
    /// Computes the counts, or returns why they cannot be determined.
    pub(super) fn of(view: &dyn View, budget: &PodDisruptionBudget, pods: &[Pod]) -> Result<Self, String> {
        let bound = |field: &str| budget.pointer(&format!("/spec/{field}")).filter(|bound| !bound.is_null());
        match (bound("maxUnavailable"), bound("minAvailable")) {
            (Some(most), _) => {
                let (all, unmanaged) = sizes(view, pods)?;
                Ok(Self { pods: all, healthy: (all - percent::of(most, all, true)).max(0), unmanaged })
            }
            (None, Some(least @ Value::String(_))) => {
                let (all, unmanaged) = sizes(view, pods)?;
                Ok(Self { pods: all, healthy: percent::of(least, all, true), unmanaged })
            }
            (None, Some(least)) => {
                let all = i64::try_from(pods.len()).unwrap_or(i64::MAX);
                Ok(Self { pods: all, healthy: least.as_i64().unwrap_or_default(), unmanaged: false })
            }
            (None, None) => Ok(Self { pods: 0, healthy: 0, unmanaged: false }),
        }
    }
}

/// Returns the total scale of the pods' controllers, and whether any pod has no controller.
fn sizes(view: &dyn View, pods: &[Pod]) -> Result<(i64, bool), String> {
    let (mut sizes, mut unmanaged) = (BTreeMap::new(), false);
    for pod in pods {
        match controller_of(pod) {
            None => unmanaged = true,
            Some(owner) => {
                let (uid, size) = size(view, pod, owner)?;
                sizes.insert(uid, size);
            }
        }
    }
    Ok((sizes.values().sum(), unmanaged))
}

/// Returns the UID and scale of the pod's controller, or of the Deployment that owns that controller.
fn size(view: &dyn View, pod: &Pod, owner: &OwnerReference) -> Result<(String, i64), String> {
    let missing = || format!("found no controllers for pod {:?}", meta::name(pod));
    let set = controller(view, meta::namespace(pod), owner)?.ok_or_else(missing)?;
    let of = |one: &Value| (meta::uid(one).to_owned(), count(one, "/spec/replicas"));
    let above = controller_of(&set).filter(|_| meta::kind(&set) == REPLICA_SET.kind);
    match above.filter(|above| above.kind() == DEPLOYMENT.kind) {
        Some(above) => {
            controller(view, meta::namespace(pod), above)?.map(|deployment| of(&deployment)).ok_or_else(missing)
        }
        None => Ok(of(&set)),
    }
}

/// Resolves an owner reference. Fails if the kind has no scale subresource.
fn controller(view: &dyn View, namespace: &str, owner: &OwnerReference) -> Result<Option<Object>, String> {
    let (group, version) = owner.api_version().split_once('/').unwrap_or(("", owner.api_version()));
    let Some(kind) = view.catalog().by_kind(group, version, owner.kind()) else { return Ok(None) };
    if kind.subresource("scale").is_none() {
        return Err(format!("{} does not implement the scale subresource", kind.group_resource()));
    }
    let found = view.get(kind.stored(), namespace, owner.name());
    Ok(found.filter(|found| meta::uid(found) == owner.uid()))
}
