//! Authenticates requests without credentials as `system:anonymous`.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::header;
use store::Freshness;

use super::{Credentials, Outcome};
use crate::request::User;
use crate::state::ServerState;
use crate::state::access::hardening;

/// Accepts only a request that presents nothing. Invalid credentials must fail instead of becoming anonymous.
pub(super) fn authenticate<'a>(
    shared: &'a Arc<ServerState>,
    credentials: &'a Credentials<'a>,
) -> BoxFuture<'a, Outcome> {
    let presented = credentials.certificate.is_some()
        || credentials.token.is_some()
        || credentials.head.headers.contains_key(header::AUTHORIZATION);
    Box::pin(async move {
        let settings = shared.access.authentication.get(shared).await;
        let is_allowed = settings.is_none_or(|settings| settings.anonymous.allows(&credentials.head.path));
        let is_allowed_by_profile = hardening::ANONYMOUS_PATHS.contains(&&*credentials.head.path)
            || shared.storage.read(Freshness::Any).await.is_ok_and(|view| !hardening::is_on(&view));
        Ok((is_allowed && is_allowed_by_profile && !presented).then(|| Arc::new(User::anonymous())))
    })
}
