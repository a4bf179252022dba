//! Labels token Secrets with the day of their last use, so that unused ones can be found. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#auto-generated-legacy-serviceaccount-token-clean-up>.
//!
//! There is no warning for auto-generated legacy tokens, because Mesh never generates them.

use std::sync::Arc;

use api::{kinds::secret::SECRET, meta};
use auth::{
    User,
    token::{
        Claims,
        secret::{LAST_USED, use_to_note},
    },
};
use jiff::Timestamp;
use serde_json::json;
use store::View;
use tracing::debug;

use super::pipeline;
use crate::{
    credentials::tokens::stored,
    http::query::Query,
    request::{
        BodyType, Request,
        conversions::Conversions,
        remarks::Remarks,
        route::{Target, Verb},
    },
    state::ServerState,
};

/// Records the use of a legacy token in the background, at most once a day.
pub(crate) fn note(shared: &Arc<ServerState>, view: &View, claims: &Claims, now: Timestamp) {
    let Some(name) = claims.lies_in() else { return };
    let namespace = claims.bound.namespace.clone();
    let Some(secret) = stored(view, "secrets", &namespace, name) else { return };
    let Some(today) = use_to_note(&secret, now) else { return };
    // One update at a time, because many requests can arrive before the day's first update is visible here.
    let Ok(turn) = Arc::clone(&shared.tokens.noting).try_acquire_owned() else { return };
    let shared = Arc::clone(shared);
    let patch = json!({ "metadata": { "uid": meta::uid(&secret), "labels": { LAST_USED: today } } });
    tokio::spawn(async move {
        let _held = turn;
        let request = Request {
            user: Arc::new(User::new("system:apiserver", &["system:masters"])),
            verb: Verb::Patch,
            target: Target::new(&SECRET, &namespace, meta::name(&secret)),
            query: Query::default(),
            body: patch.to_string().into(),
            body_type: BodyType::MergePatch,
            user_agent: "kube-apiserver".to_owned(),
            term: None,
            now: clock::now(),
            remarks: Remarks::default(),
            lease: shared.lease(None),
            conversions: Conversions::default(),
        };
        let noted = pipeline::run(&shared, request).await;
        if let Err(error) = noted {
            debug!(%error, namespace, secret = meta::name(&secret), "cannot record the last use of a token");
        }
    });
}
