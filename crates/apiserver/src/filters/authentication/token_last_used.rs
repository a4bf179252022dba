//! Notes on Secrets on which day their tokens were last used, so that one that nobody needs can be found. Main function: [`note`].
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#auto-generated-legacy-serviceaccount-token-clean-up>.
//! Leaves out the warning for tokens that early releases of Kubernetes made by themselves: there are none here.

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

use crate::{
    client::{Client, PatchType},
    credentials::tokens::stored,
    state::ServerState,
};

/// Notes the use of a token that lies in a Secret, once a day, beside the request.
pub(crate) fn note(shared: &Arc<ServerState>, view: &View, claims: &Claims, now: Timestamp) {
    let Some(name) = claims.lies_in() else { return };
    let namespace = claims.bound.namespace.clone();
    let Some(secret) = stored(view, "secrets", &namespace, name) else { return };
    let Some(today) = use_to_note(&secret, now) else { return };
    // One at a time: the first request of a day is followed by many before its note is read here.
    let Ok(turn) = Arc::clone(&shared.tokens.noting).try_acquire_owned() else { return };
    let client =
        Client::new(Arc::clone(shared)).of(User::new("system:apiserver", &["system:masters"]), "kube-apiserver");
    let patch = json!({ "metadata": { "uid": meta::uid(&secret), "labels": { LAST_USED: today } } });
    tokio::spawn(async move {
        let _held = turn;
        let noted = client.patch(&SECRET, &namespace, meta::name(&secret), "", &patch, PatchType::MergePatch).await;
        if let Err(error) = noted {
            debug!(%error, namespace, secret = meta::name(&secret), "use of a token not noted");
        }
    });
}
