//! A registry client that fetches manifests and blobs. Pushing is not supported.
//!
//! Mirrors are tried before the registry itself, as configured in [`hosts`]. If one fails, the next is tried.
//!
//! See <https://github.com/opencontainers/distribution-spec/blob/main/spec.md> and
//! <https://distribution.github.io/distribution/spec/auth/token/>.

mod auth;
mod hosts;
mod http;
mod tls;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::http::{Method, Response, StatusCode, Uri, header};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use oci_spec::distribution::Reference;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tracing::debug;

use self::auth::Authenticator;
use self::hosts::RegistryHost;
pub use self::http::Http;
use crate::archive::sha256;
use crate::{Credentials, PullError};

/// Maximum size of a manifest or token, the same limit as in registries.
const JSON_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes read from an error response.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// A download that stalls this long fails. The same timeout as the kubelet's.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The accepted manifest and index media types.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json";

/// Docker Hub's name and its actual host.
const DOCKER: (&str, &str) = ("docker.io", "registry-1.docker.io");

/// The contents of a blob, as a stream.
pub(crate) type Blob = BoxStream<'static, std::io::Result<Bytes>>;

/// A manifest or an index.
pub(crate) struct Fetched {
    pub(crate) bytes: Vec<u8>,
    pub(crate) digest: String,
    pub(crate) media_type: String,
}

/// Maximum consecutive attempts to resume a download without progress.
const RESUMES_MAX: usize = 5;

/// The delay after a failed attempt to resume a download.
const RESUME_PAUSE: Duration = Duration::from_secs(1);

/// A client for one repository, across its mirrors and its registry.
pub(crate) struct Registry {
    /// The hosts to try, mirrors first.
    clients: Vec<Arc<HostClient>>,
    full_ref: String,
}

/// A client for one registry or mirror host.
struct HostClient {
    http: Http,
    auth: Authenticator,
    host: RegistryHost,
    /// The repository's URL, such as `https://registry.test/v2/team/app`.
    base: String,
    /// The `ns` query that tells a mirror which registry is meant.
    query: String,
    full_ref: String,
}

/// A request to a registry.
#[derive(Clone, Copy)]
struct RegistryRequest<'a> {
    method: &'a Method,
    path: &'a str,
    accept: &'a str,
    /// The byte offset to start from.
    from: u64,
}

#[derive(Deserialize)]
struct ErrorResponse {
    errors: Vec<RegistryError>,
}

#[derive(Deserialize)]
struct RegistryError {
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

impl Registry {
    /// Creates a client for an image's repository. It sends no request yet.
    pub(crate) fn of(
        reference: &Reference,
        credentials: Option<&Credentials>,
        dirs: &[PathBuf],
    ) -> Result<Self, PullError> {
        let full_ref = reference.whole();
        let unreachable =
            |error: io::Error| PullError::Unreachable { reference: full_ref.clone(), reason: error.to_string() };
        let client = |host: RegistryHost| {
            let query = if host.is_mirror { format!("?ns={}", reference.registry()) } else { String::new() };
            Ok(Arc::new(HostClient {
                http: Http::new(&host.trust, &host.headers)?,
                auth: Authenticator::new(credentials.cloned()),
                base: format!("{}/{}", host.base, reference.repository()),
                query,
                full_ref: full_ref.clone(),
                host,
            }))
        };
        let hosts = hosts::of(dirs, reference.registry()).map_err(unreachable)?;
        let clients = hosts.into_iter().map(client).collect::<io::Result<_>>().map_err(unreachable)?;
        Ok(Self { clients, full_ref })
    }

    /// Resolves a tag to its current digest with a HEAD request, which does not count toward rate limits.
    pub(crate) async fn digest(&self, name: &str) -> Option<String> {
        let path = format!("manifests/{name}");
        let request = RegistryRequest { method: &Method::HEAD, path: &path, accept: MANIFESTS, from: 0 };
        let (response, _) = self.request_any(request, |host| host.resolves).await.ok()?;
        response.headers().get("docker-content-digest")?.to_str().ok().map(str::to_owned)
    }

    /// Fetches a manifest by tag or digest. A digest is verified.
    pub(crate) async fn manifest(&self, name: &str) -> Result<Fetched, PullError> {
        let path = format!("manifests/{name}");
        let request = RegistryRequest { method: &Method::GET, path: &path, accept: MANIFESTS, from: 0 };
        let by_digest = name.contains(':');
        let (response, _) =
            self.request_any(request, |host| if by_digest { host.pulls } else { host.resolves }).await?;
        let media_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_owned();
        let bytes = http::read(response, JSON_BYTES_MAX).await.map_err(|error| self.unreachable(&error))?;
        let digest = sha256(&bytes);
        if by_digest && name != digest {
            return Err(self.unusable(format!("manifest {name} has digest {digest}: it was changed in transit")));
        }
        Ok(Fetched { bytes, digest, media_type })
    }

    /// Fetches a small blob and verifies its digest.
    pub(crate) async fn small(&self, digest: &str) -> Result<Vec<u8>, PullError> {
        let (response, _) = self.request_any(blob(&format!("blobs/{digest}"), 0), |host| host.pulls).await?;
        let bytes = http::read(response, JSON_BYTES_MAX).await.map_err(|error| self.unreachable(&error))?;
        match sha256(&bytes) {
            found if found == digest => Ok(bytes),
            found => Err(self.unusable(format!("blob {digest} has digest {found}: it was changed in transit"))),
        }
    }

    /// Streams a blob, resuming after interruptions. The caller verifies its digest.
    pub(crate) async fn blob(&self, digest: &str) -> Result<Blob, PullError> {
        let path = format!("blobs/{digest}");
        let (response, client) = self.request_any(blob(&path, 0), |host| host.pulls).await?;
        let download = Download { client, path, body: Some(response.into_body()), at: 0, failures: 0 };
        Ok(Box::pin(stream::unfold(Some(download), |download| async {
            let mut download = download?;
            match download.next().await? {
                Ok(data) => Some((Ok(data), Some(download))),
                Err(error) => Some((Err(error), None)),
            }
        })))
    }

    /// Returns the first successful response from the eligible hosts. If all fail, returns the last error, which is
    /// normally the registry's own.
    async fn request_any(
        &self,
        request: RegistryRequest<'_>,
        is_eligible: impl Fn(&RegistryHost) -> bool,
    ) -> Result<(Response<Incoming>, Arc<HostClient>), PullError> {
        let mut last = None;
        for client in self.clients.iter().filter(|client| is_eligible(&client.host)) {
            match client.request(request).await {
                Ok(response) => return Ok((response, client.clone())),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| self.unusable("no configured host has the required capability".to_owned())))
    }

    pub(crate) fn unusable(&self, reason: String) -> PullError {
        PullError::Unusable { reference: self.full_ref.clone(), reason }
    }

    fn unreachable(&self, error: &std::io::Error) -> PullError {
        PullError::Unreachable { reference: self.full_ref.clone(), reason: error.to_string() }
    }
}

fn blob(path: &str, from: u64) -> RegistryRequest<'_> {
    RegistryRequest { method: &Method::GET, path, accept: "*/*", from }
}

impl HostClient {
    /// Sends a request, authenticating if the host requires it.
    async fn request(&self, request: RegistryRequest<'_>) -> Result<Response<Incoming>, PullError> {
        let url = format!("{}/{}{}", self.base, request.path, self.query);
        let invalid =
            |_| PullError::Unusable { reference: self.full_ref.clone(), reason: format!("{url} is not a valid URL") };
        let uri: Uri = url.parse().map_err(invalid)?;
        let send = async |authorization| {
            let sent = self
                .http
                .request_following_redirects(request.method, &uri, request.accept, authorization, request.from)
                .await;
            sent.map_err(|error| PullError::Unreachable {
                reference: self.full_ref.clone(),
                reason: format!("Get {url:?}: {error}"),
            })
        };
        let mut response = send(self.auth.header()).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            let challenged = self.auth.handle_challenge(&self.http, response.headers()).await;
            challenged.map_err(|reason| PullError::Unauthorized { reference: self.full_ref.clone(), reason })?;
            response = send(self.auth.header()).await?;
        }
        match response.status() {
            status if status.is_success() => Ok(response),
            status => Err(self.status_error(&url, status, response).await),
        }
    }

    async fn status_error(&self, url: &str, status: StatusCode, response: Response<Incoming>) -> PullError {
        let reference = self.full_ref.clone();
        let body = http::read(response, ERROR_BYTES_MAX).await.unwrap_or_default();
        let detail = serde_json::from_slice(&body)
            .ok()
            .and_then(|error_response: ErrorResponse| error_response.errors.into_iter().next());
        let detail = detail
            .map_or_else(|| status.to_string(), |detail| format!("{}: {}", detail.code.to_lowercase(), detail.message));
        match status {
            StatusCode::NOT_FOUND => PullError::NotFound { reference },
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                PullError::Unauthorized { reference, reason: format!("server message: {detail}") }
            }
            _ => PullError::Unreachable {
                reference,
                reason: format!("unexpected status from GET request to {url}: {detail}"),
            },
        }
    }
}

/// A blob download in progress.
struct Download {
    client: Arc<HostClient>,
    path: String,
    body: Option<Incoming>,
    /// Bytes received.
    at: u64,
    /// Failures since data was last received.
    failures: usize,
}

impl Download {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        loop {
            let failure = match &mut self.body {
                Some(body) => match timeout(STALL_TIMEOUT, next(body)).await {
                    Ok(Some(Ok(data))) => {
                        (self.at, self.failures) = (self.at + data.len() as u64, 0);
                        return Some(Ok(data));
                    }
                    Ok(Some(Err(error))) => error,
                    Ok(None) => return None,
                    Err(_) => io::Error::other(format!("no data received for {STALL_TIMEOUT:?}")),
                },
                None => io::Error::other("the registry does not resume the download"),
            };
            self.failures += 1;
            if self.failures > RESUMES_MAX {
                return Some(Err(failure));
            }
            debug!(error = %failure, at = self.at, "resuming an interrupted download");
            self.body = self.resume().await;
            if self.body.is_none() {
                sleep(RESUME_PAUSE).await;
            }
        }
    }

    /// Requests the rest of the blob. Returns `None` if that fails or the server ignores the range.
    async fn resume(&self) -> Option<Incoming> {
        let response = self.client.request(blob(&self.path, self.at)).await.ok()?;
        (self.at == 0 || response.status() == StatusCode::PARTIAL_CONTENT).then(|| response.into_body())
    }
}

/// Returns the next data frame of a body, skipping trailers.
async fn next(body: &mut Incoming) -> Option<std::io::Result<Bytes>> {
    loop {
        match body.frame().await? {
            Ok(frame) => match frame.into_data() {
                Ok(data) => return Some(Ok(data)),
                Err(_) => continue,
            },
            Err(error) => return Some(Err(std::io::Error::other(error))),
        }
    }
}

/// Returns whether a host is loopback. As in other runtimes, such registries use plain HTTP.
fn is_loopback(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
    name == "localhost" || name.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_registries_use_plain_http() {
        for host in ["localhost", "localhost:5000", "127.0.0.1:5000", "127.1.2.3", "[::1]:5000"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["registry.test", "10.0.0.1:5000", "localhost.test", "127.0.0.1.test:5000"] {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
