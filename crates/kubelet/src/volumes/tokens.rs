//! Service account tokens in projected volumes. They are requested from the API and reused while valid.
//!
//! Their issue and expiry times are stored in `<dataDir>/pods/<uid>/tokens.json`. The tokens themselves exist only in
//! the volumes.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/token-request-v1/>.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use api::kinds::service_account::SERVICE_ACCOUNT;
use api_client::Api;
use api_json::json;
use container_runtime::PodRef;
use jiff::Timestamp;
use kubelet_core::observed::Token;
use kubelet_core::volume::TokenRequest;

use crate::checkpoint;

/// The file name inside a pod's directory.
const NAME: &str = "tokens.json";

/// The token to put into a volume.
pub(crate) struct VolumeToken {
    pub(crate) bytes: Vec<u8>,
    pub(crate) validity: Token,
    /// Set if this is still the old token, because its renewal failed.
    pub(crate) renewal_error: Option<String>,
}

/// Returns the token at `token_path` unless it must be renewed, and otherwise a new one. Fails only if there is neither.
pub(crate) async fn get(
    api: &Api,
    pod: &PodRef,
    request: &TokenRequest,
    known: Option<Token>,
    token_path: &Path,
) -> Result<VolumeToken, String> {
    let token = |(bytes, validity)| VolumeToken { bytes, validity, renewal_error: None };

    let stored = tokio::fs::read(token_path).await.ok().filter(|bytes| !bytes.is_empty());
    let Some(existing) = stored.zip(known).map(token) else {
        return request_token(api, pod, request).await.map(token);
    };
    if !request.renew {
        return Ok(existing);
    }

    Ok(match request_token(api, pod, request).await {
        Ok(fresh) => token(fresh),
        Err(error) => VolumeToken { renewal_error: Some(error), ..existing },
    })
}

/// Requests a new token and returns it with its validity period.
///
/// # Errors
/// Returns the API error.
pub async fn request_token(api: &Api, pod: &PodRef, request: &TokenRequest) -> Result<(Vec<u8>, Token), String> {
    let audiences: Vec<&str> = request.audience.as_deref().into_iter().collect();
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": {
            "audiences": audiences,
            "expirationSeconds": request.expiration_seconds,
            "boundObjectRef": { "apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid },
        },
    });
    let issued_at = clock::now();
    let response =
        api.create_subresource(&SERVICE_ACCOUNT, &pod.namespace, &request.service_account, "token", &body).await;
    let response = response.map_err(|error| format!("failed to fetch token: {error}"))?;

    let status = api_views::TokenRequest::of(&response).status();
    let expires_at: Timestamp = status
        .expiration_timestamp()
        .parse()
        .map_err(|error| format!("failed to fetch token: invalid expirationTimestamp: {error}"))?;
    Ok((status.token().as_bytes().to_vec(), Token { issued_at, expires_at }))
}

/// Loads the validity periods of a pod's tokens.
pub fn load(pod_dir: &Path) -> BTreeMap<String, Token> {
    let bytes = fs::read(pod_dir.join(NAME)).unwrap_or_default();
    let stored: BTreeMap<String, (Timestamp, Timestamp)> = serde_json::from_slice(&bytes).unwrap_or_default();
    stored.into_iter().map(|(key, (issued_at, expires_at))| (key, Token { issued_at, expires_at })).collect()
}

/// Saves the validity periods of a pod's tokens. Blocking.
///
/// # Errors
/// Returns the I/O error.
pub fn save(pod_dir: &Path, tokens: &BTreeMap<String, Token>) -> io::Result<()> {
    if load(pod_dir) == *tokens {
        return Ok(());
    }
    let stored: BTreeMap<&str, (Timestamp, Timestamp)> =
        tokens.iter().map(|(key, token)| (key.as_str(), (token.issued_at, token.expires_at))).collect();
    fs::create_dir_all(pod_dir)?;
    checkpoint::write(&pod_dir.join(NAME), &serde_json::to_vec(&stored).map_err(io::Error::other)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_times_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        let tokens = BTreeMap::from([(
            "v/token".to_owned(),
            Token { issued_at: Timestamp::UNIX_EPOCH, expires_at: Timestamp::from_second(3600).unwrap() },
        )]);
        save(dir.path(), &tokens).unwrap();
        assert_eq!(load(dir.path()), tokens);
        assert!(load(&dir.path().join("none")).is_empty());
    }
}
