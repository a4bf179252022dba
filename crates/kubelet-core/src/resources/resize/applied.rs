//! The resources that a container was created with or last resized to. A label on the container records them.

use std::collections::BTreeMap;

use api_json::Value;
use serde::{Deserialize, Serialize};

use super::{POD_LEVEL, RESIZABLE};
use crate::model::{Container, Pod, Resources};
use crate::observed;
use crate::pod_history::PodHistory;
use crate::resources::quantity;

/// The label that records a container's resources as JSON.
pub(crate) const RESOURCES_LABEL: &str = "mesh/resources";

/// Maximum size of that label, so that all labels together stay under 4 KiB.
const RESOURCES_LABEL_MAX: usize = 2_048;

type ResourceList = BTreeMap<String, Value>;

/// The value of [`RESOURCES_LABEL`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AppliedResources {
    #[serde(flatten)]
    own: Resources,
    /// The pod-level limits, which apply where the container has none. Earlier releases did not record them.
    pod_limits: Option<ResourceList>,
}

/// How a container gets its allocated resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResizeAction {
    InPlace,
    Restart,
}

/// Returns the label that records a container's resources.
pub(crate) fn label(pod: &Pod, spec: &Container) -> Option<(String, String)> {
    let pod_limits = pod.spec.resources.as_ref().map(|whole| whole.limits.clone()).unwrap_or_default();
    let applied = AppliedResources { own: spec.resources.clone(), pod_limits: Some(pod_limits) };
    let text = serde_json::to_string(&applied).ok().filter(|text| text.len() <= RESOURCES_LABEL_MAX)?;
    Some((RESOURCES_LABEL.to_owned(), text))
}

fn read(one: &observed::Container) -> Option<AppliedResources> {
    serde_json::from_str(one.labels.get(RESOURCES_LABEL)?).ok()
}

/// Returns the container's own applied requests and limits.
pub(crate) fn resources(one: &observed::Container) -> Option<Resources> {
    read(one).map(|applied| applied.own)
}

/// Returns how to resize a container, or `None` if it already has the resources in the spec.
pub(crate) fn action(
    pod: &Pod,
    history: &PodHistory,
    one: &observed::Container,
    spec: &Container,
) -> Option<ResizeAction> {
    let applied = read(one)?;
    let actuated = history.actuated.as_ref().unwrap_or(&history.allocated).get(POD_LEVEL);
    let applied_pod_limits = applied.pod_limits.as_ref().or(actuated.map(|whole| &whole.limits));
    let pod_limits = pod.spec.resources.as_ref().map(|whole| &whole.limits);
    let changed = RESIZABLE
        .into_iter()
        .filter(|name| amounts(&applied.own, applied_pod_limits, name) != amounts(&spec.resources, pod_limits, name));
    let restarts = |name: &str| {
        spec.resize_policy
            .iter()
            .any(|policy| policy.resource_name == name && policy.restart_policy == "RestartContainer")
    };
    match changed.map(restarts).max() {
        Some(true) => Some(ResizeAction::Restart),
        Some(false) => Some(ResizeAction::InPlace),
        // A new limit that equals the inherited one changes only the label.
        None => (!same(&applied.own, &spec.resources)).then_some(ResizeAction::InPlace),
    }
}

/// Returns whether the CPU and memory amounts are equal, regardless of notation.
pub(crate) fn same(one: &Resources, other: &Resources) -> bool {
    one == other || RESIZABLE.iter().all(|name| amounts(one, None, name) == amounts(other, None, name))
}

/// Returns the request and the effective limit of a resource. Zero means none.
fn amounts(own: &Resources, pod_limits: Option<&ResourceList>, name: &str) -> (i128, i128) {
    let nanos = |list: &ResourceList| quantity(list, name).map(|amount| amount.nanos()).filter(|nanos| *nanos > 0);
    let limit = nanos(&own.limits).or_else(|| nanos(pod_limits?));
    (nanos(&own.requests).unwrap_or_default(), limit.unwrap_or_default())
}
