//! Authenticates X.509 client certificates. The TLS handshake has already verified the chain.

use std::sync::Arc;

use futures::future::BoxFuture;
use tracing::debug;

use super::{Credentials, Outcome};
use crate::state::ServerState;

/// Accepts a certificate that is neither revoked nor expired.
pub(super) fn authenticate<'a>(
    shared: &'a Arc<ServerState>,
    credentials: &'a Credentials<'a>,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        match (credentials.certificate, credentials.token) {
            (Some(Ok(certificate)), _) if shared.trust.accepts(certificate, clock::unix_seconds()) => {
                return Ok(Some(Arc::clone(&certificate.user)));
            }
            (Some(Ok(certificate)), None) => {
                debug!(user = certificate.user.name, "rejected revoked or outdated client certificate");
            }
            (Some(Err(error)), None) => debug!(%error, "rejected client certificate"),
            (None, _) | (_, Some(_)) => {}
        }
        Ok(None)
    })
}
