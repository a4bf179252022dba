//! Re-signs the tokens in Secrets of type `kubernetes.io/service-account-token` after the signing key is rotated. They
//! never expire, so nothing else renews them, and they would become invalid with the old key. Runs on the leader.
//!
//! The `service-account-token` controller handles Secrets that have no token yet. Immutable Secrets are left unchanged
//! and reported as blockers of the rotation.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::read::is_true;
use api::kinds::secret::{ACCOUNT_UID, SECRET, TOKEN, decoded};
use api::meta;
use api_json::{Value, json};
use apiserver::{Client, object};
use auth::User;
use auth::token::Signer;
use futures::future::BoxFuture;
use membership::trust;
use net_cluster::KeyFingerprint;
use parking_lot::Mutex;
use store::View;
use supervisor::{Error, Next, Rules, Work};
use tracing::info;

use crate::context::feed::SIGNED_SECONDS;
use crate::context::{Context, unix_now};
use crate::pki::secrets::Secrets;

/// The service account of the controller that populates these Secrets, whose permissions apply.
const ACCOUNT: (&str, &str) = ("kube-system", "service-account-token-controller");

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// Rescan interval during a rotation. A client may have written a Secret back with its old token.
const PERIOD: Duration = Duration::from_secs(30);

/// Supervision settings for [`SecretTokens`]. Each write waits for one commit, and progress is kept if the deadline
/// passes.
pub(crate) const RULES: Rules<()> = Rules { name: "secret-tokens", deadline: Duration::from_secs(120), resync: None };

/// The actor that re-signs ServiceAccount token Secrets.
pub(crate) struct SecretTokens {
    context: Arc<Context>,
    /// The key that all tokens were found to be signed with, set once the rotation has finished.
    settled: Mutex<Option<KeyFingerprint>>,
}

impl SecretTokens {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, settled: Mutex::default() }
    }

    async fn renew(&self) -> Result<Next, Error> {
        let Some(term) = self.context.leading() else {
            *self.settled.lock() = None;
            return Ok(Next::Done);
        };
        let view = self.context.view().await?;
        let rotation = trust::rotation(&view);
        if rotation.is_none() && trust::authorities(&view).is_none() {
            return Ok(Next::Done); // The key has never been rotated.
        }
        // Until then, some API servers may reject tokens signed with the new key.
        let left = rotation.map_or(0, |rotation| rotation.started_at + SIGNED_SECONDS - unix_now());
        if let Some(left) = u64::try_from(left).ok().filter(|left| *left > 0) {
            return Ok(Next::After(Duration::from_secs(left).min(PERIOD)));
        }
        let held = self.context.cluster_key.borrow().clone().ok_or("this node does not hold the cluster key")?;
        let secrets = Secrets::open(&view, &held)?;
        let key = secrets.token_keys(clock::system()).0;
        if *self.settled.lock() == Some(key.fingerprint()) {
            return Ok(Next::Done);
        }
        let signer = Signer::from_pem(&key.to_pem(), "")?;
        self.sign(&signer, signed_by_others(&view, &signer), term).await?;
        *self.settled.lock() = rotation.is_none().then(|| key.fingerprint());
        Ok(if rotation.is_some() { Next::After(PERIOD) } else { Next::Done })
    }

    /// Re-signs all Secrets that can be. A failure does not block the others and is retried.
    async fn sign(&self, signer: &Signer, secrets: Vec<Value>, term: u64) -> Result<(), Error> {
        // A Secret without its ServiceAccount's UID is completed by the controller first.
        let ready = |secret: &Value| {
            let uid = meta::annotation(secret, ACCOUNT_UID).unwrap_or_default();
            !uid.is_empty() && !is_true(secret, "/immutable") && !meta::is_being_deleted(secret)
        };
        let secrets: Vec<Value> = secrets.into_iter().filter(ready).collect();
        if secrets.is_empty() {
            return Ok(());
        }
        let serving = self.context.api.borrow().clone().ok_or("the API server is not running yet")?;
        let client =
            serving.server.client().as_user(User::service_account(ACCOUNT.0, ACCOUNT.1, ""), MANAGER).fenced(term);
        let (all, mut failed) = (secrets.len(), None);
        for secret in secrets {
            failed = sign_one(&client, signer, secret).await.err().or(failed);
        }
        if let Some(error) = failed {
            return Err(error);
        }
        info!(secrets = all, "re-signed the tokens in Secrets with the new key");
        Ok(())
    }
}

async fn sign_one(client: &Client, signer: &Signer, mut secret: Value) -> Result<(), Error> {
    secret["stringData"] = json!({ "token": signer.mint_for(&secret)? });
    client.update(&SECRET, "", &secret).await?;
    Ok(())
}

/// Returns the Secrets whose ServiceAccount token was signed with another key. Values that are not JWTs are ignored.
pub(crate) fn signed_by_others(view: &View, signer: &Signer) -> Vec<Value> {
    let prefix = object::prefix(&SECRET, "");
    // Filter by the indexed field, because other Secrets may be numerous and large.
    let tokens = view.range(&prefix, None).filter(|record| record.fields.iter().any(|(_, value)| &**value == TOKEN));
    let is_others = |secret: &Value| {
        let token = String::from_utf8(decoded(secret, "token").unwrap_or_default()).unwrap_or_default();
        token.split('.').count() == 3 && !signer.matches_key_id(&token)
    };
    tokens.map(|record| object::decode(record)).filter(is_others).collect()
}

impl Work for SecretTokens {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.renew())
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::secret::ACCOUNT_NAME;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use net_cluster::KeyPairP256;
    use store::{Command, Entry, RequestId, State};

    use super::*;

    #[test]
    fn resigns_only_tokens_of_another_key() {
        let signer = || Signer::from_pem(&KeyPairP256::generate().unwrap().to_pem(), "").unwrap();
        let (old, new, mut state) = (signer(), signer(), State::default());
        let mut add = |name: &str, kind: &str, signed_by: Option<&Signer>| {
            let annotations = json!({ ACCOUNT_NAME: "robot", ACCOUNT_UID: "u" });
            let mut secret = json!({
                "apiVersion": "v1", "kind": "Secret", "type": kind,
                "metadata": { "name": name, "namespace": "d", "annotations": annotations },
            });
            let token = signed_by.map_or("by hand".to_owned(), |signer| signer.mint_for(&secret).unwrap());
            secret["data"] = json!({ "token": STANDARD.encode(token) });
            let index = state.applied().index + 1;
            let ops = vec![object::put(&SECRET, object::key(&SECRET, "d", name), &secret)];
            state.apply(Entry { index, term: 1 }, &Command { request: RequestId(index.into()), guards: vec![], ops });
        };
        add("old", TOKEN, Some(&old));
        add("new", TOKEN, Some(&new));
        add("other", "Opaque", Some(&old));
        add("odd", TOKEN, None);
        let found = signed_by_others(&state.view(), &new);
        assert_eq!(found.iter().map(meta::name).collect::<Vec<_>>(), ["old"]);
    }
}
