//! The pipeline for resource requests, from [`Request`] to [`Reply`]: authorization, then the verb's handler. HTTP
//! requests and the in-process client both use it.

use std::sync::Arc;

use api::kinds::endpoints::ENDPOINTS;

use crate::request::{Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, conversion, verbs};

/// Authorizes and handles a request.
///
/// # Errors
/// The API error for the client.
pub async fn run(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    if !request.target.serves(request.verb) {
        return Err(ApiError::method_not_allowed());
    }
    authorizer::resource(shared, &request).await?;
    handle(shared, request).await
}

/// Handles a request that is already authorized.
///
/// # Errors
/// The API error for the client.
pub(crate) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    request.warnings.add(deprecated(&request));
    let admission_warnings = request.admission_warnings.clone();
    let kind = request.target.kind;
    let reply = verbs::handle(shared, request).await?;
    let reply = match kind.hooks.custom.is_some_and(|custom| custom.converts) {
        true => Box::pin(conversion::reply(shared, kind, reply)).await?,
        false => reply,
    };
    Ok(reply.warn(admission_warnings.warnings(shared).await))
}

/// Returns a deprecation warning if the requested kind or version is deprecated.
fn deprecated(request: &Request) -> Option<String> {
    const WARNING: &str = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
    let kind = request.target.kind;
    let own = kind.hooks.custom.and_then(|custom| custom.deprecation);
    own.or_else(|| std::ptr::eq(kind, &ENDPOINTS).then_some(WARNING)).map(str::to_owned)
}
