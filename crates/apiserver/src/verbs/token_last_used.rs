//! Labels token Secrets with the day of their last use, so that unused ones can be found. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#auto-generated-legacy-serviceaccount-token-clean-up>.
//!
//! There is no warning for auto-generated legacy tokens, because Mesh never generates them.

use std::sync::Arc;

use api::kinds::secret::SECRET;
use api::meta;
use api_json::json;
use auth::User;
use auth::token::Claims;
use auth::token::secret::{LAST_USED, last_used_update};
use jiff::Timestamp;
use store::View;
use tracing::debug;

use super::pipeline;
use crate::credentials::tokens::stored;
use crate::http::query::Query;
use crate::request::admission_warnings::AdmissionWarnings;
use crate::request::audit_trail::AuditTrail;
use crate::request::conversions::Conversions;
use crate::request::route::{Target, Verb};
use crate::request::warnings::Warnings;
use crate::request::{BodyType, Request};
use crate::state::ServerState;

/// Records the use of a legacy token in the background, at most once a day.
pub(crate) fn record_last_used(shared: &Arc<ServerState>, view: &View, claims: &Claims, now: Timestamp) {
    let Some(name) = claims.legacy_secret_name() else { return };
    let namespace = claims.bound.namespace.clone();
    let Some(secret) = stored(view, "secrets", &namespace, name) else { return };
    let Some(today) = last_used_update(&secret, now) else { return };

    // One update at a time, because many requests can arrive before the day's first update is visible here.
    let Ok(permit) = Arc::clone(&shared.tokens.last_used_permit).try_acquire_owned() else { return };

    let shared = Arc::clone(shared);
    let patch = json!({ "metadata": { "uid": meta::uid(&secret), "labels": { LAST_USED: today } } });
    tokio::spawn(async move {
        let _held = permit;
        let request = Request {
            user: Arc::new(User::new("system:apiserver", &["system:masters"])),
            verb: Verb::Patch,
            target: Target::new(&SECRET, &namespace, meta::name(&secret)),
            query: Query::default(),
            body: crate::request::Body::Decoded(patch),
            body_type: BodyType::MergePatch,
            user_agent: "kube-apiserver".to_owned(),
            term: None,
            now: clock::now(),
            warnings: Warnings::default(),
            admission_warnings: AdmissionWarnings::default(),
            lifetime: shared.request_lifetime(None),
            conversions: Conversions::default(),
            audit: AuditTrail::default(),
        };

        let result = pipeline::run(&shared, request).await;
        if let Err(error) = result {
            debug!(%error, namespace, secret = meta::name(&secret), "cannot record the last use of a token");
        }
    });
}
