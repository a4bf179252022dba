//! Service account tokens in projected volumes. They are requested from the API and reused while valid.
//!
//! Their issue and expiry times are stored in `<dataDir>/pods/<uid>/tokens.json`. The tokens themselves exist only in
//! the volumes.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/token-request-v1/>.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use api::kinds::read::text;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_client::Api;
use api_json::json;
use container_runtime::PodRef;
use jiff::Timestamp;
use kubelet_core::observed::Token;
use kubelet_core::volume::TokenRequest;

use super::checkpoint;
use super::mounts::blocking;

/// The file name inside a pod's directory.
const NAME: &str = "tokens.json";

/// Returns the existing token unless it must be renewed, and otherwise a new one, together with its validity period.
///
/// # Errors
/// Returns the API error if there is no existing token.
pub async fn get(
    api: &Api,
    pod: &PodRef,
    request: &TokenRequest,
    known: Option<Token>,
    token_path: &Path,
) -> Result<(Vec<u8>, Token), String> {
    let path = token_path.to_owned();
    let present = blocking(move || fs::read(path)).await.ok().zip(known).filter(|(bytes, _)| !bytes.is_empty());
    if let Some((bytes, token)) = &present
        && !request.renew
        && token.expires_at > clock::now()
    {
        return Ok((bytes.clone(), *token));
    }
    match request_token(api, pod, request).await {
        Ok(fresh) => Ok(fresh),
        // Keep the old token even if it has expired. The next plan retries the request.
        Err(error) => present.ok_or(error),
    }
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
    let expires_at: Timestamp = text(&response, "/status/expirationTimestamp")
        .parse()
        .map_err(|error| format!("failed to fetch token: invalid expirationTimestamp: {error}"))?;
    Ok((text(&response, "/status/token").as_bytes().to_vec(), Token { issued_at, expires_at }))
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
