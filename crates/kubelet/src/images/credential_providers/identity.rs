//! The ServiceAccount identity that is passed to credential providers.
//!
//! See `tokenAttributes` in <https://kubernetes.io/docs/reference/config-api/kubelet-config.v1/>.

use std::collections::BTreeMap;
use std::io;

use api::kinds::service_account::SERVICE_ACCOUNT;
use api::meta;
use api_client::Api;
use container_runtime::PodRef;
use kubelet_core::volume::TokenRequest;
use serde::Deserialize;

use crate::volumes::tokens;

/// The token lifetime in seconds. The API's default.
const TOKEN_SECONDS: i64 = 3600;

/// `tokenAttributes`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct TokenAttributes {
    pub(super) service_account_token_audience: String,
    /// `ServiceAccount` or `Token`: the scope in which responses are valid.
    pub(super) cache_type: String,
    pub(super) require_service_account: Option<bool>,
    required_service_account_annotation_keys: Vec<String>,
    optional_service_account_annotation_keys: Vec<String>,
}

/// The pod on whose behalf an image is pulled.
#[derive(Clone, Copy)]
pub struct PullIdentity<'a> {
    /// An API client with the node's identity.
    pub api: &'a Api,
    /// The pod.
    pub pod: &'a PodRef,
    /// The pod's ServiceAccount. Empty if it has none, as for static pods.
    pub service_account: &'a str,
}

impl std::fmt::Debug for PullIdentity<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PullIdentity").field("pod", self.pod).field("service_account", &self.service_account).finish()
    }
}

/// The account information that a provider may receive.
pub(super) enum AccountInfo {
    /// The pod has no service account.
    NoAccount,
    Account {
        uid: String,
        /// A cache key that covers the account and the annotations passed to the provider.
        key: String,
        annotations: BTreeMap<String, String>,
    },
}

impl PullIdentity<'_> {
    /// Fetches the pod's ServiceAccount and the configured annotations.
    pub(super) async fn account_info(&self, attributes: &TokenAttributes) -> io::Result<AccountInfo> {
        if self.service_account.is_empty() {
            return Ok(AccountInfo::NoAccount);
        }

        let account = self.api.get(&SERVICE_ACCOUNT, &self.pod.namespace, self.service_account).await;
        let account = account.map_err(|error| io::Error::other(error.to_string()))?;

        let mut annotations = BTreeMap::new();
        for key in &attributes.required_service_account_annotation_keys {
            let Some(value) = meta::annotation(&account, key) else {
                let name = format!("{}/{}", self.pod.namespace, self.service_account);
                return Err(io::Error::other(format!("ServiceAccount {name} has no annotation {key}")));
            };
            annotations.insert(key.clone(), value.to_owned());
        }
        for key in &attributes.optional_service_account_annotation_keys {
            if let Some(value) = meta::annotation(&account, key) {
                annotations.insert(key.clone(), value.to_owned());
            }
        }

        Ok(AccountInfo::Account {
            uid: meta::uid(&account).to_owned(),
            key: format!("{} {annotations:?}", meta::uid(&account)),
            annotations,
        })
    }

    /// Requests a token for `audience` that is bound to the pod.
    pub(super) async fn token(&self, audience: &str) -> io::Result<String> {
        let request = TokenRequest {
            key: String::new(),
            service_account: self.service_account.to_owned(),
            audience: Some(audience.to_owned()),
            expiration_seconds: TOKEN_SECONDS,
            renew: false,
        };

        let token = tokens::request_token(self.api, self.pod, &request).await.map_err(io::Error::other)?;
        String::from_utf8(token.bytes).map_err(io::Error::other)
    }
}
