//! Authenticates ServiceAccount bearer tokens.

use std::sync::Arc;

use auth::token::VerifyError;
use futures::future::BoxFuture;
use store::Freshness;
use tracing::debug;

use super::{Credentials, Outcome};
use crate::credentials::tokens::TokenError;
use crate::request::User;
use crate::state::ServerState;
use crate::status::ApiError;
use crate::verbs::token_last_used;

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
    let mut failure = None;
    for freshness in [Freshness::Any, Freshness::Linearizable] {
        let view = shared.storage.read(freshness).await?;
        match shared.tokens.user(&view, token, &[], now) {
            Ok((user, claims)) => {
                token_last_used::record_last_used(shared, &view, &claims, now);
                shared.trust.record_use(&user.name, !shared.tokens.is_signed_by_current_key(token), now.as_second());
                return Ok(Some(user));
            }
            Err(error @ TokenError::Token(_)) => {
                failure = Some(error);
                break;
            }
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure.filter(|e| !matches!(e, TokenError::Token(VerifyError::Other))) {
        debug!(%error, "rejected bearer token");
    }
    Ok(None)
}
