//! The pipeline for resource requests, from [`Request`] to [`Reply`]: authorization, then the verb's handler. HTTP
//! requests and the in-process client both use it.

use std::sync::Arc;

use api::kinds::endpoints::ENDPOINTS;
use auth::audit::Stage;
use futures::future::BoxFuture;

use crate::request::route::Verb;
use crate::request::{Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{audit, authorizer, conversion, verbs};

/// Audits, authorizes and handles a request from one of Mesh's own components.
///
/// # Errors
/// The API error for the client.
pub fn run(shared: &Arc<ServerState>, mut request: Request) -> BoxFuture<'_, Result<Reply, ApiError>> {
    // Boxed, so that it is compiled in this crate (ADR 112).
    Box::pin(async move {
        if !request.target.serves(request.verb) {
            return Err(ApiError::method_not_allowed());
        }
        if audit::backup_hook::is_report(&request) {
            return Box::pin(audit::backup_hook::record(shared, request)).await;
        }

        audit::begin_internal(shared, &mut request, "").await;
        let trail = request.audit.clone();
        let is_watch = request.verb == Verb::Watch;
        let result = match authorizer::internal(shared, &request).await {
            Ok(()) => handle(shared, request).await,
            Err(denied) => Err(denied),
        };

        if let Err(error) = &result {
            audit::record_error(&trail, error);
        }
        if is_watch {
            trail.record(Stage::ResponseStarted);
        }
        result
    })
}

/// Handles a request that is already authorized.
///
/// # Errors
/// The API error for the client.
pub(crate) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    request.warnings.add(deprecated(&request));
    let admission_warnings = request.admission_warnings.clone();
    let kind = request.target.kind.clone();
    let trail = request.audit.clone();
    audit::record_request(&request);

    let reply = match verbs::k3s_compat::is_relevant(&request) {
        true => Box::pin(verbs::k3s_compat::handle(shared, request)).await?,
        false => verbs::handle(shared, request).await?,
    };
    let reply = match kind.custom().is_some_and(|custom| custom.converts) {
        true => Box::pin(conversion::reply(shared, &kind, reply)).await?,
        false => reply,
    };
    audit::record_reply(&trail, &kind, &reply);
    Ok(reply.warn(admission_warnings.warnings(shared).await))
}

/// Returns a deprecation warning if the requested kind or version is deprecated.
fn deprecated(request: &Request) -> Option<String> {
    const WARNING: &str = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
    let kind = &request.target.kind;
    let custom_warning = kind.custom().and_then(|custom| custom.deprecation.as_deref());
    custom_warning.or_else(|| kind.is(&ENDPOINTS).then_some(WARNING)).map(str::to_owned)
}
