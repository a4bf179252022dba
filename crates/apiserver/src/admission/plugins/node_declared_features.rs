//! NodeDeclaredFeatureValidator: rejects a pod update that the kubelet of the pod's node cannot apply.

use api::kinds::pod::features;
use api_views::Pod;
use store::View;

use super::pod::{forbidden, node_of};
use crate::status::ApiError;

/// Checks that the pod's node declares every feature that the update requires.
///
/// # Errors
/// 403 if it does not.
pub(super) fn check_update(view: &View, old: &Pod, new: &Pod) -> Result<(), ApiError> {
    let mut missing = features::required_to_update(old.as_value(), new.as_value());
    if missing.is_empty() {
        return Ok(());
    }

    let Some(node) = node_of(view, new)? else { return Ok(()) };
    missing.retain(|name| !node.status().declared_features().iter().any(|declared| declared == name));
    if missing.is_empty() {
        return Ok(());
    }

    let missing = missing.join(", ");
    let node = node.metadata().name();
    Err(forbidden(new, &format!("pod update requires features {missing} which are not available on node {node:?}")))
}
