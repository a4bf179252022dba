//! Service account tokens in projected volumes. They are requested from the API and reused while valid.
//!
//! Their issue and expiry times are stored in `<dataDir>/pods/<uid>/tokens.json`. The tokens themselves are in the
//! volumes, and encrypted on disk.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/token-request-v1/>.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use api::kinds::service_account::SERVICE_ACCOUNT;
use api_client::Api;
use api_common::ApiError;
use api_json::json;
use container_runtime::PodRef;
use jiff::Timestamp;
use kubelet_core::observed::Token;
use kubelet_core::volume::TokenRequest;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::mounts::blocking;
use super::saved_token::SavedToken;
use crate::pods::checkpoint;
use crate::pods::reboot::is_outage;

/// The file name inside a pod's directory.
const NAME: &str = "tokens.json";

/// How long a pod waits for a new token after a reboot. In an ordinary reboot the API is back by then, so that no pod
/// starts with an expired token, or although it has been deleted.
const RESTORE_AFTER: Duration = Duration::from_secs(10);

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The token to put into a volume.
#[derive(Clone)]
pub(crate) struct VolumeToken {
    pub(crate) bytes: Vec<u8>,
    pub(crate) validity: Token,
    /// Set if this is still the old token, because its renewal failed.
    pub(crate) renewal_error: Option<TokenError>,
}

/// An error from requesting a token.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("failed to fetch token: {0}")]
    Api(ApiError),
    #[error("failed to fetch token: no response within {RESTORE_AFTER:?}")]
    Timeout,
    #[error("failed to fetch token: invalid expirationTimestamp: {0}")]
    Expiration(jiff::Error),
}

/// Returns the token for the file `token_path`, and keeps its saved copy current. The token in the file is reused until
/// it must be renewed, and also if the renewal fails. Without that file, as after a reboot, the saved copy is the
/// fallback.
pub(crate) async fn get(
    api: &Api,
    pod: &PodRef,
    request: &TokenRequest,
    validity: Option<Token>,
    token_path: &Path,
    saved: SavedToken,
) -> Result<VolumeToken, TokenError> {
    let fetch = || request_token(api, pod, request);
    let bytes = tokio::fs::read(token_path).await.ok();
    let in_volume = bytes.zip(validity).map(|(bytes, validity)| VolumeToken::new(bytes, validity));

    let token = match in_volume {
        Some(current) if !request.renew && !current.bytes.is_empty() => current,
        Some(current) => {
            // A jump of the clock makes every token due. Until the other voters have outvoted it, this node's API server
            // would date the new ones wrongly.
            sleep(clock::timeline().settles_in()).await;
            fetch().await.unwrap_or_else(|error| current.not_renewed(error))
        }
        // If the saved copy is lost too, the fallback is an empty token. It is used only while the API is unreachable,
        // when no token would be of use.
        None => match saved.load().or_else(|| Some(VolumeToken::new(Vec::new(), validity?))) {
            Some(earlier) => fetch_or_restore(fetch, earlier).await?,
            None => fetch().await?,
        },
    };

    let copy = token.clone();
    if let Err(error) = blocking(move || saved.store(&copy)).await {
        warn!(%error, pod = %pod.uid, "cannot save a token for a reboot without quorum");
    }
    Ok(token)
}

/// Prefers a new token after a reboot, but does not let the pod wait for an API that is out of reach.
async fn fetch_or_restore<F>(fetch: impl Fn() -> F, earlier: VolumeToken) -> Result<VolumeToken, TokenError>
where
    F: Future<Output = Result<VolumeToken, TokenError>>,
{
    let response = async {
        loop {
            match fetch().await {
                Err(TokenError::Api(error)) if is_outage(&error) => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    };

    timeout(RESTORE_AFTER, response).await.unwrap_or_else(|_| Ok(earlier.not_renewed(TokenError::Timeout)))
}

impl VolumeToken {
    fn new(bytes: Vec<u8>, validity: Token) -> Self {
        Self { bytes, validity, renewal_error: None }
    }

    fn not_renewed(self, error: TokenError) -> Self {
        Self { renewal_error: Some(error), ..self }
    }
}

/// Requests a new token and returns it with its validity period.
///
/// # Errors
/// Returns the API error.
pub(crate) async fn request_token(api: &Api, pod: &PodRef, request: &TokenRequest) -> Result<VolumeToken, TokenError> {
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
    let response = response.map_err(TokenError::Api)?;

    let status = api_views::TokenRequest::of(&response).status();
    let expires_at: Timestamp = status.expiration_timestamp().parse().map_err(TokenError::Expiration)?;
    Ok(VolumeToken::new(status.token().as_bytes().to_vec(), Token { issued_at, expires_at }))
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
    use api_client_testing::FakeVoters;
    use net_cluster::seal::SealKey;

    use super::*;

    const EXPIRED: Token = Token { issued_at: Timestamp::UNIX_EPOCH, expires_at: Timestamp::UNIX_EPOCH };

    #[tokio::test(start_paused = true)]
    async fn expired_token_returns_after_a_reboot_without_voters() {
        let dir = tempfile::tempdir().unwrap();
        let pod_dir = dir.path().join("uid");
        let path = pod_dir.join("token");
        fs::create_dir(&pod_dir).unwrap();

        let api = FakeVoters::new(vec![None]).api();
        let request = TokenRequest {
            key: "v/token".into(),
            service_account: "default".into(),
            audience: None,
            expiration_seconds: 600,
            renew: true,
        };
        let read = async |known| {
            let saved = SavedToken::new(dir.path(), "uid", &request.key, SealKey::from_bytes([1; 32]));
            get(&api, &PodRef::default(), &request, known, &path, saved).await.map(|token| token.bytes)
        };
        assert!(read(None).await.is_err(), "a new pod waits");

        // An earlier release left a token only in the volume.
        fs::write(&path, "secret").unwrap();
        read(Some(EXPIRED)).await.unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(read(None).await.unwrap(), b"secret");

        let copy = fs::read_dir(&pod_dir).unwrap().next().unwrap().unwrap().path();
        assert!(!fs::read(&copy).unwrap().windows(6).any(|window| window == b"secret"));
        fs::write(copy, "damaged").unwrap();
        assert_eq!(read(Some(EXPIRED)).await.unwrap(), b"");
    }

    #[tokio::test(start_paused = true)]
    async fn saved_token_covers_a_timeout_but_not_a_rejection() {
        let earlier = VolumeToken { bytes: b"old".to_vec(), validity: EXPIRED, renewal_error: None };
        let rejected = || async { Err(TokenError::Api(ApiError::method_not_allowed())) };

        assert!(fetch_or_restore(std::future::pending, earlier.clone()).await.unwrap().renewal_error.is_some());
        assert!(fetch_or_restore(rejected, earlier).await.is_err());
    }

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
