//! Authenticates the token of `mesh ui` as the user who requested it.

use std::sync::{Arc, OnceLock};

use auth::user::CREDENTIAL_ID;
use futures::future::BoxFuture;
use store::Freshness;

use super::{Credentials, Outcome, service_account};
use crate::credentials::client_certificates::SessionCheck;
use crate::credentials::issued::{self, CredentialKind, SessionOwner};
use crate::credentials::session_token::SessionToken;
use crate::identity;
use crate::request::User;
use crate::state::ServerState;
use crate::status::ApiError;

/// Returns the session's user, or `None` if the token is not a session token. An invalid session is an error, which
/// ends the chain of authenticators, so that its token does not reach a webhook.
pub(super) fn authenticate<'a>(
    shared: &'a Arc<ServerState>,
    credentials: &'a Credentials<'a>,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        let Some(token) = credentials.token.and_then(SessionToken::parse) else { return Ok(None) };

        let mut user = Box::pin(owner(shared, &token)).await?.ok_or_else(ApiError::unauthorized)?;
        user.extra.insert(CREDENTIAL_ID.to_owned(), vec![format!("SessionSHA256={}", token.id())]);
        Ok(Some(Arc::new(user)))
    })
}

/// Returns the check that a long request repeats.
pub(super) fn check(shared: Arc<ServerState>, token: SessionToken) -> SessionCheck {
    Arc::new(move || {
        let shared = shared.clone();
        let token = token.clone();
        Box::pin(async move { matches!(owner(&shared, &token).await, Ok(Some(_))) })
    })
}

/// Returns the user who started the session, or `None` if the session or that user's token is no longer valid.
async fn owner(shared: &Arc<ServerState>, token: &SessionToken) -> Result<Option<User>, ApiError> {
    let id = token.id();
    let mut view = shared.storage.read(Freshness::Any).await?;
    if view.get(&issued::key(&id)).is_none() {
        // Another voter may have created the session a moment ago.
        view = shared.storage.read(Freshness::Linearizable).await?;
    }

    let trusted = shared.trust.authority_ids();
    let session = issued::get(&view, &id).filter(|session| session.is_valid(&view, &trusted, clock::unix_seconds()));
    let Some(CredentialKind::Session(owner)) = session.map(|session| session.kind) else { return Ok(None) };

    match owner {
        SessionOwner::User(user) => Ok(Some(user)),
        SessionOwner::SealedToken(sealed) => {
            user_of_token(shared, &token.open(&sealed).ok_or_else(ApiError::unauthorized)?).await
        }
    }
}

async fn user_of_token(shared: &Arc<ServerState>, token: &str) -> Result<Option<User>, ApiError> {
    if let Some(user) = service_account::of_token(shared, token, &OnceLock::new()).await? {
        return Ok(Some(user));
    }

    let review = identity::review(shared, token, &[]).await;
    Ok(review.and_then(Result::ok).map(|(user, _)| user))
}
