//! Authenticates ServiceAccount bearer tokens.

use std::sync::{Arc, OnceLock};

use auth::token::VerifyError;
use futures::future::BoxFuture;
use store::Freshness;
use tracing::debug;

use super::{Credentials, Outcome};
use crate::credentials::tokens::TokenError;
use crate::request::User;
use crate::state::ServerState;
use crate::status::ApiError;
use crate::verbs::token_use::{self, StaleToken};

/// Accepts a valid ServiceAccount token, and leaves any other token to the next authenticator.
pub(super) fn authenticate<'a>(
    shared: &'a Arc<ServerState>,
    credentials: &'a Credentials<'a>,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let Some(token) = credentials.token else { return Ok(None) };
        Ok(of_token(shared, token, credentials.stale_token).await?.map(Arc::new))
    })
}

/// Validates a token against local state first. If that fails, retries with a linearizable read, because the token may
/// be bound to a newer object.
pub(super) async fn of_token(
    shared: &Arc<ServerState>,
    token: &str,
    stale_token: &OnceLock<StaleToken>,
) -> Result<Option<User>, ApiError> {
    let now = clock::now();
    let mut failure = None;
    for freshness in [Freshness::Any, Freshness::Linearizable] {
        let view = shared.storage.read(freshness).await?;
        match shared.tokens.user(&view, token, &[], now) {
            Ok((user, claims)) => {
                if let Some(stale) = token_use::record(shared, &view, token, &claims, now) {
                    stale_token.get_or_init(|| stale);
                }
                return Ok(Some(user));
            }
            // The token itself is invalid, so newer state cannot help.
            Err(error @ TokenError::Token(_)) => {
                failure = Some(error);
                break;
            }
            Err(error) => failure = Some(error),
        }
    }

    if let Some(error) = failure.filter(|error| !matches!(error, TokenError::Token(VerifyError::Other))) {
        debug!(%error, "rejected bearer token");
    }
    Ok(None)
}
