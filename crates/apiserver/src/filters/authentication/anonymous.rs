//! Authenticates requests without credentials as `system:anonymous`.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::header;

use super::{Credentials, Outcome};
use crate::request::User;
use crate::state::ServerState;

/// Accepts only a request that presents nothing. Invalid credentials must fail instead of becoming anonymous.
pub(super) fn authenticate<'a>(_: &'a Arc<ServerState>, credentials: &'a Credentials<'a>) -> BoxFuture<'a, Outcome> {
    let presented = credentials.certificate.is_some()
        || credentials.token.is_some()
        || credentials.head.headers.contains_key(header::AUTHORIZATION);
    Box::pin(async move { Ok((!presented).then(|| Arc::new(User::anonymous()))) })
}
