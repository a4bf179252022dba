//! PodResizeValidator: rejects a resize that the pod's node could not apply even if it ran no other pods.

use api::field::Cause;
use api::kinds::pod::amounts;
use api::meta;
use api::quantity::Quantity;
use api_views::{Node, Pod};
use store::View;

use super::pod::{forbidden, node_of};
use crate::status::ApiError;

/// Checks the resized pod's requests against the allocatable resources of its node.
///
/// # Errors
/// 403 if the pod does not fit, or if the node does not run Linux.
pub(super) fn check_fit(view: &View, old: &Pod, new: &Pod) -> Result<(), ApiError> {
    if old.spec() == new.spec() {
        return Ok(());
    }

    let Some(node) = node_of(view, new)? else { return Ok(()) };
    if let Some(os) = meta::label(node.as_value(), "kubernetes.io/os")
        && os != "linux"
    {
        let why = format!("pod resize is only supported on linux nodes, node {:?} is {os:?}", node.metadata().name());
        return Err(rejection(new, "UnsupportedPlatform", &why));
    }

    let requests = amounts::effective_requests(new.spec().as_value());
    let shortages: Vec<String> =
        ["cpu", "memory"].into_iter().filter_map(|name| shortage(&node, name, requests.get(name)?)).collect();
    if shortages.is_empty() {
        return Ok(());
    }

    let why = format!("node didn't have enough allocatable resources: {}", shortages.join("; "));
    Err(rejection(new, "NodeCapacity", &why))
}

/// Describes a request that exceeds the node's allocatable amount of a resource.
fn shortage(node: &Node, name: &str, request: &Quantity) -> Option<String> {
    let in_units = |amount: &Quantity| if name == "cpu" { amount.milli_value() } else { amount.value() };
    let requested = in_units(request);
    let allocatable = node.status().allocatable().get(name).and_then(|amount| Quantity::from_json(amount).ok());
    let allocatable = allocatable.as_ref().map_or(0, in_units);

    (requested > allocatable).then(|| format!("{name}, requested: {requested}, allocatable: {allocatable}"))
}

/// Returns a 403 with a cause, which autoscalers use to decide whether to recreate the pod.
fn rejection(pod: &Pod, reason: &str, why: &str) -> ApiError {
    let mut error = forbidden(pod, why);
    error.status.details.get_or_insert_default().causes.push(Cause { reason: reason.to_owned(), ..Cause::default() });
    error
}
