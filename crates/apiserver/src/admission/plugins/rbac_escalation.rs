//! Prevents users from granting RBAC permissions that they do not have.

use api::meta;
use api_json::Value;

use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// Checks an update that changes a field which the server then restores. Only the garbage collector's changes are exempt.
///
/// # Errors
/// See [`escalation`].
pub(crate) fn check_submitted(
    shared: &ServerState,
    request: &Request,
    new: &Value,
    old: &Value,
) -> Result<(), ApiError> {
    let is_kept = |field: &str| new["metadata"].get(field) == old["metadata"].get(field);
    if is_kept("generation") && is_kept("creationTimestamp") {
        return Ok(());
    }

    escalation(shared, request, new, None)
}

/// Prevents privilege escalation: a user who writes a role or binding must hold the permissions that it grants.
///
/// # Errors
/// 403 on escalation, 404 if a binding references a missing role.
pub(super) fn escalation(
    shared: &ServerState,
    request: &Request,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    let kind = &request.target.kind;
    if kind.group() != auth::rbac::GROUP {
        return Ok(());
    }

    let checked = shared.authorizers.with(|index, authorizer| match kind.kind() {
        "Role" | "ClusterRole" => {
            auth::rbac::check_role(index, authorizer, &request.user, &request.target.name, new, old)
        }
        _ => auth::rbac::check_binding(index, authorizer, &request.user, new, old),
    });

    checked.map_err(|error| match error {
        auth::rbac::EscalationError::Forbidden(why) => ApiError::forbidden(kind, meta::name(new), why),
        // Upstream combines the role's name with the binding's resource, and clients match that text.
        auth::rbac::EscalationError::NoRole { name, .. } => ApiError::not_found(kind, &name),
    })
}
