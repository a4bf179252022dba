//! Authenticates ServiceAccount bearer tokens.

use std::sync::Arc;

use auth::token::VerifyError;
use futures::future::BoxFuture;
use store::Freshness;
use tracing::debug;

use super::{Credentials, Outcome};
use crate::{
    credentials::tokens::TokenError, request::User, state::ServerState, status::ApiError, verbs::token_last_used,
};

/// Accepts a valid ServiceAccount token, and leaves any other token to the next authenticator.
pub(super) fn authenticate<'a>(
    shared: &'a Arc<ServerState>,
    credentials: &'a Credentials<'a>,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let Some(token) = credentials.token else { return Ok(None) };
        Ok(of_token(shared, token).await?.map(Arc::new))
    })
}

/// Validates a token against local state first. If that fails, retries with a linearizable read, because the token may
/// be bound to a newer object.
async fn of_token(shared: &Arc<ServerState>, token: &str) -> Result<Option<User>, ApiError> {
    let now = clock::now();
    let mut refused = None;
    for freshness in [Freshness::Any, Freshness::Linearizable] {
        let view = shared.storage.read(freshness).await?;
        match shared.tokens.user(&view, token, &[], now) {
            Ok((user, claims)) => {
                token_last_used::note(shared, &view, &claims, now);
                shared.trust.note(&user.name, !shared.tokens.is_of_today(token), now.as_second());
                return Ok(Some(user));
            }
            Err(error @ TokenError::Token(_)) => {
                refused = Some(error);
                break;
            }
            Err(error) => refused = Some(error),
        }
    }
    if let Some(error) = refused.filter(|e| !matches!(e, TokenError::Token(VerifyError::Other))) {
        debug!(%error, "rejected bearer token");
    }
    Ok(None)
}
