//! Authenticates bearer tokens from an OpenID Connect provider, and those that the token webhook accepts.

use std::sync::Arc;

use futures::future::BoxFuture;
use tracing::debug;

use super::{Credentials, Outcome};
use crate::identity;
use crate::state::ServerState;

/// Accepts a token that a provider or the webhook vouches for. The client is not told why its token is rejected, but a
/// TokenReview returns the reason.
pub(super) fn authenticate<'a>(
    shared: &'a Arc<ServerState>,
    credentials: &'a Credentials<'a>,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let Some(token) = credentials.token else { return Ok(None) };
        let review = Box::pin(identity::review(shared, token, &[])).await;
        let accepted =
            review.and_then(|review| review.inspect_err(|error| debug!(error, "rejected bearer token")).ok());
        Ok(accepted.map(|(user, _)| Arc::new(user)))
    })
}
