//! Applies the `Impersonate-*` headers if the authenticated user is allowed to.

use std::sync::Arc;

use auth::Attributes;
use auth::impersonate::{Impersonation, ImpersonationError};

use crate::authorizer;
use crate::request::User;
use crate::request::head::Head;
use crate::router::Destination;
use crate::state::ServerState;
use crate::status::ApiError;

/// Returns the user that the request acts as: `caller`, unless the request impersonates another user.
pub(super) async fn apply(
    shared: &ServerState,
    caller: Arc<User>,
    head: &Head,
    destination: &Destination,
) -> Result<Arc<User>, ApiError> {
    // Constrained impersonation depends on the action. `impersonated` fills in the user.
    impersonated(shared, caller, head, &destination.attributes(&User::default(), head)).await
}

/// Returns the impersonated user if `user` may act as it for this request, or `user` if there are no such headers.
pub(super) async fn impersonated(
    shared: &ServerState,
    user: Arc<User>,
    head: &Head,
    attributes: &Attributes<'_>,
) -> Result<Arc<User>, ApiError> {
    let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let Some(impersonation) = Impersonation::from_headers(headers).map_err(|error| impersonation_error(&error))? else {
        return Ok(user);
    };

    let attributes = Attributes { user: &user, ..*attributes };
    let decided = Box::pin(authorizer::decide_with_retry(shared, &user, |authorizer| {
        impersonation.decide(&attributes, authorizer)
    }))
    .await;
    decided.map(Arc::new).map_err(|error| impersonation_error(&error))
}

fn impersonation_error(error: &ImpersonationError) -> ApiError {
    match error {
        ImpersonationError::NoUser(_) | ImpersonationError::TooMany(_) | ImpersonationError::Unreadable(_) => {
            ApiError::bad_request(error.to_string())
        }
        ImpersonationError::Forbidden { group, resource, name, message } => {
            let of = api::status::GroupResource::new(group, resource);
            api::status::Status::forbidden(of, name, message).into()
        }
    }
}
