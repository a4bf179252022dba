//! The one path of every request on an object, whoever sends it: from [`Request`] to [`Reply`].
//! Authorization comes first, then the verb. HTTP is in front of it ([`crate::serve`]), or nothing is ([`crate::client`]).

use std::sync::Arc;

use api::kinds::endpoints::ENDPOINTS;

use crate::{
    authorizer, conversion,
    request::{Reply, Request},
    state::ServerState,
    status::ApiError,
    verbs,
};

/// Authorizes and answers one request.
///
/// # Errors
/// What the client is to be told.
pub async fn run(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    if !request.target.serves(request.verb) {
        return Err(ApiError::method_not_allowed());
    }
    authorizer::resource(shared, &request).await?;
    answer(shared, request).await
}

/// Answers one request that is authorized.
///
/// # Errors
/// What the client is to be told.
pub(crate) async fn answer(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let old = deprecated(&request);
    let remarks = request.remarks.clone();
    let kind = request.target.kind;
    let reply = verbs::answer(shared, request).await?;
    let reply = match kind.hooks.custom.is_some_and(|custom| custom.converts) {
        true => Box::pin(conversion::reply(shared, kind, reply)).await?,
        false => reply,
    };
    Ok(reply.warn(old).warn(remarks.warnings(shared).await))
}

/// Tells a client that the kind it asks for, or this version of it, has a successor.
fn deprecated(request: &Request) -> Option<String> {
    const WARNING: &str = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
    let kind = request.target.kind;
    let own = kind.hooks.custom.and_then(|custom| custom.deprecation);
    own.or_else(|| std::ptr::eq(kind, &ENDPOINTS).then_some(WARNING)).map(str::to_owned)
}
