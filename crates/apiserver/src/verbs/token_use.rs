//! Records the use of a valid ServiceAccount token, both as a request's credential and in a TokenReview.

use std::sync::Arc;

use auth::token::Claims;
use jiff::Timestamp;
use store::View;

use super::token_last_used;
use crate::request::audit_trail::AuditTrail;
use crate::state::ServerState;

/// The use of a token that is valid only because it was extended. Its program does not read the renewed file.
pub(crate) struct StaleToken {
    subject: String,
    seconds: i64,
}

impl StaleToken {
    pub(crate) fn annotate(&self, trail: &AuditTrail) {
        trail.annotate("authentication.k8s.io/stale-token", || {
            format!("subject: {}, seconds after warning threshold: {}", self.subject, self.seconds)
        });
    }
}

/// Updates the metrics, the label of a legacy token's Secret, and the users that a key rotation waits for.
pub(crate) fn record(
    shared: &Arc<ServerState>,
    view: &View,
    token: &str,
    claims: &Claims,
    now: Timestamp,
) -> Option<StaleToken> {
    token_last_used::record_last_used(shared, view, claims, now);
    shared.trust.record_use(&claims.sub, !shared.tokens.is_signed_by_current_key(token), now.as_second());

    if let Some(seconds) = claims.seconds_stale(now.as_second()) {
        shared.metrics.stale_tokens.inc();
        return Some(StaleToken { subject: claims.sub.clone(), seconds });
    }

    if claims.bound.warnafter.is_some() {
        shared.metrics.valid_tokens.inc();
    }
    None
}
