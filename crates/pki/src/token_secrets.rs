//! Re-signs the tokens in Secrets of type `kubernetes.io/service-account-token` after the signing key is rotated. They
//! never expire, so nothing else renews them, and they would become invalid with the old key. Runs on the leader.
//!
//! The `service-account-token` controller handles Secrets that have no token yet. Immutable Secrets are left unchanged
//! and reported as blockers of the rotation.

use std::time::Duration;

use api::kinds::secret::{ACCOUNT_UID, SECRET, TOKEN, decoded};
use api::meta;
use api_json::json;
use api_views::Secret;
use apiserver::{Client, object};
use auth::User;
use auth::token::Signer;
use futures::future::BoxFuture;
use membership_core::trust;
use net_cluster::KeyFingerprint;
use node_base::handles::feed::SIGNED_SECONDS;
use node_base::handles::{ClusterKey, LocalApi, Store, unix_now};
use parking_lot::Mutex;
use store::View;
use supervisor::{Error, Next, Rules, Work};
use tracing::info;

use crate::Unavailable;
use node_base::secrets::Secrets;

/// The service account of the controller that populates these Secrets, whose permissions apply.
const ACCOUNT: &str = "service-account-token-controller";
const ACCOUNT_NAMESPACE: &str = "kube-system";

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// Rescan interval during a rotation. A client may have written a Secret back with its old token.
const PERIOD: Duration = Duration::from_secs(30);

/// Supervision settings for [`SecretTokens`]. Each write waits for one commit, and progress is kept if the deadline
/// passes.
pub const RULES: Rules<()> = Rules { name: "secret-tokens", deadline: Duration::from_secs(120), resync: None };

/// The actor that re-signs ServiceAccount token Secrets.
pub struct SecretTokens {
    store: Store,
    api: LocalApi,
    cluster_key: ClusterKey,
    /// The key that all tokens were found to be signed with, set once the rotation has finished.
    settled: Mutex<Option<KeyFingerprint>>,
}

impl SecretTokens {
    /// Creates the actor. The supervisor calls this at the start and after each panic.
    pub fn new(store: Store, api: LocalApi, cluster_key: ClusterKey) -> Self {
        Self { store, api, cluster_key, settled: Mutex::default() }
    }

    /// On the leader, re-signs the tokens once every API server uses the new key. Repeats that during a rotation, and
    /// makes one last pass after it.
    async fn renew(&self) -> Result<Next, Error> {
        let Some(term) = self.store.leading() else {
            *self.settled.lock() = None;
            return Ok(Next::Done);
        };

        let view = self.store.view().await?;
        let rotation = trust::rotation(&view);
        let replaced_at = trust::authorities(&view).map(|authorities| authorities.since);
        let Some(key_created_at) = rotation.map(|rotation| rotation.started_at).or(replaced_at) else {
            return Ok(Next::Done); // The key has never been rotated.
        };

        // Until then, some API servers may reject the new tokens, or show them to a client whose CA was just removed.
        let seconds_left = key_created_at + SIGNED_SECONDS - unix_now();
        if seconds_left > 0 {
            return Ok(Next::After(Duration::from_secs(seconds_left.unsigned_abs()).min(PERIOD)));
        }

        let cluster_key = self.cluster_key.get().ok_or(Unavailable::ClusterKey)?;
        let secrets = Secrets::open(&view, &cluster_key)?;
        let (key, _) = secrets.token_keys(clock::system());
        if *self.settled.lock() == Some(key.fingerprint()) {
            return Ok(Next::Done);
        }

        let signer = Signer::from_pem(&key.to_pem(), "")?;
        self.sign(&signer, signed_by_others(&view, &signer), term).await?;

        *self.settled.lock() = rotation.is_none().then(|| key.fingerprint());
        Ok(if rotation.is_some() { Next::After(PERIOD) } else { Next::Done })
    }

    /// Re-signs all Secrets that can be. A failure does not block the others and is retried.
    async fn sign(&self, signer: &Signer, mut secrets: Vec<Secret>, term: u64) -> Result<(), Error> {
        secrets.retain(can_sign);
        if secrets.is_empty() {
            return Ok(());
        }

        let client = self.api.client().ok_or(Unavailable::ApiServer)?;
        let client = client.as_user(User::service_account(ACCOUNT_NAMESPACE, ACCOUNT, ""), MANAGER).fenced(term);

        let count = secrets.len();
        let mut last_error = None;
        for secret in secrets {
            if let Err(error) = sign_one(&client, signer, secret).await {
                last_error = Some(error);
            }
        }
        if let Some(error) = last_error {
            return Err(error);
        }

        info!(secrets = count, "re-signed the tokens in Secrets with the new key");
        Ok(())
    }
}

fn can_sign(secret: &Secret) -> bool {
    // A Secret without its ServiceAccount's UID is completed by the controller first.
    let account_uid = meta::annotation(secret.as_value(), ACCOUNT_UID).unwrap_or_default();
    !account_uid.is_empty() && !secret.immutable() && !meta::is_being_deleted(secret.as_value())
}

async fn sign_one(client: &Client, signer: &Signer, mut secret: Secret) -> Result<(), Error> {
    let token = signer.mint_for(secret.as_value())?;
    secret.set_string_data(json!({ "token": token }));

    client.update(&SECRET, "", secret.as_value()).await?;
    Ok(())
}

/// Returns the Secrets whose ServiceAccount token was signed with another key. Values that are not JWTs are ignored.
pub(crate) fn signed_by_others(view: &View, signer: &Signer) -> Vec<Secret> {
    let prefix = object::prefix(&SECRET, "");
    // Filter by the indexed field, because other Secrets may be numerous and large.
    let tokens = view.range(&prefix, None).filter(|record| record.fields.iter().any(|(_, value)| &**value == TOKEN));

    let has_other_key = |secret: &Secret| {
        let token = String::from_utf8(decoded(secret.as_value(), "token").unwrap_or_default()).unwrap_or_default();
        let is_jwt = token.split('.').count() == 3;
        is_jwt && !signer.matches_key_id(&token)
    };
    tokens.map(|record| Secret::from(object::decode(record))).filter(has_other_key).collect()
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
        let old = signer();
        let new = signer();
        let mut state = State::default();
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
        assert_eq!(found.iter().map(|secret| secret.metadata().name()).collect::<Vec<_>>(), ["old"]);
    }
}
