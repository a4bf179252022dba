//! Completes NodeRestriction's protection of the label that selects the nodes that store backups (ADR 118).

use api::kinds::node::{BACKUP_TARGET, MEMBER_ID, NODE};
use api::kinds::read::child;
use api::meta;
use api_json::Value;

use super::Context;
use crate::request::{Body, Request};
use crate::status::ApiError;

/// The prefix of the member records in the store. Each is named after the member's ID.
const MEMBERS: &str = "mesh/members/";

/// Undoes a change of the label by a member's kubelet, so that the rest of its update can succeed.
///
/// The kubelet of release 0.2.0 applies its configured labels before each status update. If that were rejected, the
/// node would never become ready. The same change over HTTP is rejected by NodeRestriction.
pub(crate) fn ignore_kubelet_change(request: &Request, old: &Value, new: &mut Value) {
    let is_member_kubelet = request.user.node_name().is_some() && matches!(request.body, Body::Decoded(_));
    if !is_member_kubelet || !request.target.kind.is(&NODE) {
        return;
    }

    let stored = meta::label(old, BACKUP_TARGET);
    if meta::label(new, BACKUP_TARGET) == stored {
        return;
    }

    let Some(labels) = new.get_mut("metadata").and_then(|metadata| child(metadata, "labels")) else { return };
    match stored {
        Some(value) => labels.insert(BACKUP_TARGET, value.into()),
        None => labels.remove(BACKUP_TARGET),
    };
    request.audit.annotate("mesh.dev/ignored-label", || BACKUP_TARGET.to_owned());
}

/// Checks that a node annotates its Node only with its own member ID.
///
/// The node controller deletes a Node whose ID is not a member's. A node could use that to register again without the
/// labels and taints that an administrator gave it.
///
/// # Errors
/// 403 for any other ID, and if the annotation is removed.
pub(super) fn check_member_id(cx: &Context<'_>, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let Some(node) = cx.request.user.node_name() else { return Ok(()) };
    let id = meta::annotation(new, MEMBER_ID);
    if id == old.and_then(|old| meta::annotation(old, MEMBER_ID)) {
        return Ok(());
    }

    // Without member records, the node controller ignores the annotation.
    if cx.view.range(MEMBERS, None).next().is_none() {
        return Ok(());
    }

    let record = id.and_then(|id| cx.view.get(&format!("{MEMBERS}{id}")));
    let member = record.and_then(|record| serde_json::from_slice::<Value>(&record.body.head).ok());
    if member.is_some_and(|member| member["name"] == node) {
        return Ok(());
    }

    let reason = format!("node {node:?} can only set the annotation {MEMBER_ID} to its own ID");
    Err(ApiError::forbidden(&NODE, meta::name(new), reason))
}
