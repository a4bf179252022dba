//! The resources that a container was created with or last resized to. A label on the container records them.

use api_json::Map;
use api_views::{Container, Pod};
use serde::{Deserialize, Serialize};

use super::{POD_LEVEL, RESIZABLE, Resources};
use crate::observed;
use crate::pod_history::PodHistory;
use crate::resources::quantity;

/// The label that records a container's resources as JSON.
pub(crate) const RESOURCES_LABEL: &str = "mesh/resources";

/// Maximum size of that label, so that all labels together stay under 4 KiB.
const RESOURCES_LABEL_MAX: usize = 2_048;

/// The value of [`RESOURCES_LABEL`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AppliedResources {
    #[serde(flatten)]
    container: Resources,
    /// The pod-level limits, which apply where the container has none. Earlier releases did not record them.
    pod_limits: Option<Map>,
}

/// How a container gets its allocated resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResizeAction {
    InPlace,
    Restart,
}

/// Returns the label that records a container's resources, or `None` if it would be too long.
pub(crate) fn label(pod: &Pod, spec: &Container) -> Option<(String, String)> {
    let pod_limits = pod.spec().resources().limits().clone();
    let applied = AppliedResources { container: Resources::of(spec.resources()), pod_limits: Some(pod_limits) };

    let text = serde_json::to_string(&applied).ok().filter(|text| text.len() <= RESOURCES_LABEL_MAX)?;
    Some((RESOURCES_LABEL.to_owned(), text))
}

/// Returns the resources in a container's label, or `None` if the label is missing or malformed.
fn read(container: &observed::Container) -> Option<AppliedResources> {
    serde_json::from_str(container.labels.get(RESOURCES_LABEL)?).ok()
}

/// Returns the container's own applied requests and limits.
pub(crate) fn resources(container: &observed::Container) -> Option<Resources> {
    read(container).map(|applied| applied.container)
}

/// Returns how to resize a container, or `None` if it already has the resources in the spec.
pub(crate) fn action(
    pod: &Pod,
    history: &PodHistory,
    container: &observed::Container,
    spec: &Container,
) -> Option<ResizeAction> {
    let applied = read(container)?;
    let actuated = history.actuated.as_ref().unwrap_or(&history.allocated).get(POD_LEVEL);
    let applied_pod_limits = applied.pod_limits.as_ref().or(actuated.map(|pod_level| &pod_level.limits));
    let pod_limits = Some(pod.spec().resources().limits());
    let desired = Resources::of(spec.resources());

    let mut action = None;
    for name in RESIZABLE {
        if amounts(&applied.container, applied_pod_limits, name) == amounts(&desired, pod_limits, name) {
            continue;
        }
        if requires_restart(spec, name) {
            return Some(ResizeAction::Restart);
        }
        action = Some(ResizeAction::InPlace);
    }

    // A new limit that equals the inherited one changes only the label.
    if !same(&applied.container, &desired) {
        return Some(ResizeAction::InPlace);
    }

    action
}

fn requires_restart(spec: &Container, resource: &str) -> bool {
    let mut policies = spec.resize_policy().iter();
    policies.any(|policy| policy.resource_name() == resource && policy.restart_policy() == "RestartContainer")
}

/// Returns whether the CPU and memory amounts are equal, regardless of notation.
pub(crate) fn same(left: &Resources, right: &Resources) -> bool {
    left == right || RESIZABLE.iter().all(|name| amounts(left, None, name) == amounts(right, None, name))
}

/// The request and the effective limit of a resource, in billionths of a unit.
#[derive(PartialEq)]
struct Amounts {
    request: Option<i128>,
    limit: Option<i128>,
}

/// Returns the request and the limit for a resource. A missing limit is inherited from the pod, and zero counts as
/// unset.
fn amounts(resources: &Resources, pod_limits: Option<&Map>, name: &str) -> Amounts {
    let nanos = |list: &Map| quantity(list, name).map(|amount| amount.nanos()).filter(|nanos| *nanos > 0);
    Amounts { request: nanos(&resources.requests), limit: nanos(&resources.limits).or_else(|| nanos(pod_limits?)) }
}
