//! Checks that the user is allowed to make the request.

use auth::user::ANONYMOUS;

use crate::authorizer;
use crate::monitoring::permissions;
use crate::request::User;
use crate::request::audit_trail::AuditTrail;
use crate::request::head::Head;
use crate::router::Destination;
use crate::state::ServerState;
use crate::status::ApiError;

/// Authorizes the request. Monitoring handlers also restrict their results to the namespaces that the user may read.
pub(super) async fn check(
    shared: &ServerState,
    user: &User,
    (head, destination): (&Head, &Destination),
    trail: &AuditTrail,
) -> Result<(), ApiError> {
    let is_served = match destination {
        Destination::Monitoring(endpoint) => {
            return Box::pin(permissions::require_any(shared, user, &endpoint.permissions())).await;
        }
        Destination::Resource { target, verb, .. } => verb.is_some_and(|verb| target.serves(verb)),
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
