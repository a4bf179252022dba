//! Checks that the user is allowed to make the request.

use auth::user::ANONYMOUS;

use crate::authorizer;
use crate::monitoring::permissions;
use crate::request::head::Head;
use crate::request::route::{Target, Verb};
use crate::request::{User, attributes};
use crate::router::Destination;
use crate::state::ServerState;
use crate::status::ApiError;

/// Authorizes the request. Monitoring handlers also restrict their results to the namespaces that the user may read.
pub(super) async fn check(
    shared: &ServerState,
    user: &User,
    head: &Head,
    destination: &Destination,
) -> Result<(), ApiError> {
    match destination {
        Destination::Resource { target, verb, .. } => resource(shared, user, head, target, *verb).await,
        Destination::Aggregated { info, .. }
        | Destination::ResourceMetrics { info, .. }
        | Destination::Images { info, .. } => authorizer::request(shared, &info.attributes(user)).await,
        Destination::Monitoring(endpoint) => {
            Box::pin(permissions::require_any(shared, user, &endpoint.permissions())).await
        }
        Destination::NonResource => {
            authorizer::path(shared, user, &head.method.as_str().to_ascii_lowercase(), &head.path).await
        }
    }
}

async fn resource(
    shared: &ServerState,
    user: &User,
    head: &Head,
    target: &Target,
    verb: Option<Verb>,
) -> Result<(), ApiError> {
    let Some(verb) = verb.filter(|verb| target.serves(*verb)) else {
        // A 405 would tell an anonymous caller which resources exist.
        if user.name == ANONYMOUS {
            authorizer::request(shared, &attributes::attributes(user, verb, target, &head.query)).await?;
        }
        return Err(ApiError::method_not_allowed());
    };
    authorizer::target(shared, user, verb, target, &head.query).await
}
