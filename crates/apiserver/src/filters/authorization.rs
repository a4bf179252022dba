//! Checks that the user is allowed to make the request.

use api::status::Status;
use auth::Attributes;
use auth::user::ANONYMOUS;

use crate::authorizer;
use crate::monitoring::permissions;
use crate::request::User;
use crate::request::audit_trail::AuditTrail;
use crate::request::head::Head;
use crate::router::Destination;
use crate::state::ServerState;
use crate::status::ApiError;

/// Authorizes the request, and fails with 405 if the resource does not support its verb. Monitoring handlers also
/// restrict their results to the namespaces that the user may read.
pub(super) async fn check(
    shared: &ServerState,
    user: &User,
    head: &Head,
    destination: &Destination,
    trail: &AuditTrail,
) -> Result<(), ApiError> {
    let is_served = match destination {
        Destination::Monitoring(endpoint) => {
            return Box::pin(permissions::require_any(shared, user, &endpoint.permissions())).await;
        }
        Destination::Resource { target, verb, .. } => verb.is_some_and(|verb| target.serves(verb)),
        Destination::Admin(operation) if operation.needs_administrator => {
            Box::pin(require_administrator(shared, user, trail)).await?;
            true
        }
        _ => true,
    };

    // A 405 would tell an anonymous caller which resources exist.
    if is_served || user.name == ANONYMOUS {
        let attributes = destination.attributes(user, head);
        let result = authorizer::authorize(shared, &attributes).await;
        trail.set_decision(&result);
        authorizer::enforce(&attributes, &result)?;

        // If an administrator lets anonymous clients change something, a flood must not hide those changes.
        if user.name == ANONYMOUS && attributes.is_resource && !matches!(attributes.verb, "get" | "list" | "watch") {
            trail.lift_limits();
        }
    }

    if is_served { Ok(()) } else { Err(ApiError::method_not_allowed()) }
}

/// Requires every verb on every resource. A narrower grant must not let a user issue credentials that exceed it.
async fn require_administrator(shared: &ServerState, user: &User, trail: &AuditTrail) -> Result<(), ApiError> {
    let result = authorizer::authorize(shared, &Attributes::resource(user, "*", "*", "*", "", "")).await;
    if result.is_allowed() {
        return Ok(());
    }

    trail.set_decision(&result);
    let message = format!(
        "this command is forbidden: User {:?} is not a cluster administrator (the ClusterRole cluster-admin)",
        user.name
    );
    Err(Status::failure(403, "Forbidden", message, None).into())
}
