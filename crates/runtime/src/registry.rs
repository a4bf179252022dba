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

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use ::http::{Method, Response, StatusCode, Uri, header};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use oci_spec::distribution::Reference;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tracing::debug;

pub use self::http::Http;
use self::{auth::Authority, hosts::Host};
use crate::{Credentials, PullError, archive::sha256};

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
    places: Vec<Arc<Place>>,
    whole: String,
}

/// A client for one registry or mirror host.
struct Place {
    http: Http,
    authority: Authority,
    host: Host,
    /// The repository's URL, such as `https://registry.test/v2/team/app`.
    base: String,
    /// The `ns` query that tells a mirror which registry is meant.
    query: String,
    whole: String,
}

/// A request to a registry.
#[derive(Clone, Copy)]
struct Question<'a> {
    method: &'a Method,
    path: &'a str,
    accept: &'a str,
    /// The byte offset to start from.
    from: u64,
}

#[derive(Deserialize)]
struct Refusals {
    errors: Vec<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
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
        folders: &[PathBuf],
    ) -> Result<Self, PullError> {
        let whole = reference.whole();
        let unreachable =
            |error: io::Error| PullError::Unreachable { reference: whole.clone(), reason: error.to_string() };
        let place = |host: Host| {
            let query = if host.is_mirror { format!("?ns={}", reference.registry()) } else { String::new() };
            Ok(Arc::new(Place {
                http: Http::new(&host.trust, &host.headers)?,
                authority: Authority::new(credentials.cloned()),
                base: format!("{}/{}", host.base, reference.repository()),
                query,
                whole: whole.clone(),
                host,
            }))
        };
        let hosts = hosts::of(folders, reference.registry()).map_err(unreachable)?;
        let places = hosts.into_iter().map(place).collect::<io::Result<_>>().map_err(unreachable)?;
        Ok(Self { places, whole })
    }

    /// Resolves a tag to its current digest with a HEAD request, which does not count toward rate limits.
    pub(crate) async fn digest(&self, name: &str) -> Option<String> {
        let path = format!("manifests/{name}");
        let question = Question { method: &Method::HEAD, path: &path, accept: MANIFESTS, from: 0 };
        let (answer, _) = self.ask(question, |host| host.resolves).await.ok()?;
        answer.headers().get("docker-content-digest")?.to_str().ok().map(str::to_owned)
    }

    /// Fetches a manifest by tag or digest. A digest is verified.
    pub(crate) async fn manifest(&self, name: &str) -> Result<Fetched, PullError> {
        let path = format!("manifests/{name}");
        let question = Question { method: &Method::GET, path: &path, accept: MANIFESTS, from: 0 };
        let by_digest = name.contains(':');
        let (answer, _) = self.ask(question, |host| if by_digest { host.pulls } else { host.resolves }).await?;
        let media_type = answer.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_owned();
        let bytes = http::read(answer, JSON_BYTES_MAX).await.map_err(|error| self.unreachable(&error))?;
        let digest = sha256(&bytes);
        if by_digest && name != digest {
            return Err(self.unusable(format!("manifest {name} has digest {digest}: it was changed in transit")));
        }
        Ok(Fetched { bytes, digest, media_type })
    }

    /// Fetches a small blob and verifies its digest.
    pub(crate) async fn small(&self, digest: &str) -> Result<Vec<u8>, PullError> {
        let (answer, _) = self.ask(blob(&format!("blobs/{digest}"), 0), |host| host.pulls).await?;
        let bytes = http::read(answer, JSON_BYTES_MAX).await.map_err(|error| self.unreachable(&error))?;
        match sha256(&bytes) {
            found if found == digest => Ok(bytes),
            found => Err(self.unusable(format!("blob {digest} has digest {found}: it was changed in transit"))),
        }
    }

    /// Streams a blob, resuming after interruptions. The caller verifies its digest.
    pub(crate) async fn blob(&self, digest: &str) -> Result<Blob, PullError> {
        let path = format!("blobs/{digest}");
        let (answer, place) = self.ask(blob(&path, 0), |host| host.pulls).await?;
        let download = Download { place, path, body: Some(answer.into_body()), at: 0, broken: 0 };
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
    async fn ask(
        &self,
        question: Question<'_>,
        may: impl Fn(&Host) -> bool,
    ) -> Result<(Response<Incoming>, Arc<Place>), PullError> {
        let mut last = None;
        for place in self.places.iter().filter(|place| may(&place.host)) {
            match place.ask(question).await {
                Ok(answer) => return Ok((answer, place.clone())),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| self.unusable("no configured host has the required capability".to_owned())))
    }

    pub(crate) fn unusable(&self, reason: String) -> PullError {
        PullError::Unusable { reference: self.whole.clone(), reason }
    }

    fn unreachable(&self, error: &std::io::Error) -> PullError {
        PullError::Unreachable { reference: self.whole.clone(), reason: error.to_string() }
    }
}

fn blob(path: &str, from: u64) -> Question<'_> {
    Question { method: &Method::GET, path, accept: "*/*", from }
}

impl Place {
    /// Sends a request, authenticating if the host requires it.
    async fn ask(&self, question: Question<'_>) -> Result<Response<Incoming>, PullError> {
        let url = format!("{}/{}{}", self.base, question.path, self.query);
        let invalid = |_| PullError::Unusable { reference: self.whole.clone(), reason: format!("{url} is not a valid URL") };
        let uri: Uri = url.parse().map_err(invalid)?;
        let ask = async |authorization| {
            let asked = self.http.ask(question.method, &uri, question.accept, authorization, question.from).await;
            asked.map_err(|error| PullError::Unreachable {
                reference: self.whole.clone(),
                reason: format!("Get {url:?}: {error}"),
            })
        };
        let mut answer = ask(self.authority.header()).await?;
        if answer.status() == StatusCode::UNAUTHORIZED {
            let challenged = self.authority.answer(&self.http, answer.headers()).await;
            challenged.map_err(|reason| PullError::Unauthorized { reference: self.whole.clone(), reason })?;
            answer = ask(self.authority.header()).await?;
        }
        match answer.status() {
            status if status.is_success() => Ok(answer),
            status => Err(self.refused(&url, status, answer).await),
        }
    }

    async fn refused(&self, url: &str, status: StatusCode, answer: Response<Incoming>) -> PullError {
        let reference = self.whole.clone();
        let body = http::read(answer, ERROR_BYTES_MAX).await.unwrap_or_default();
        let said = serde_json::from_slice(&body).ok().and_then(|refusals: Refusals| refusals.errors.into_iter().next());
        let said =
            said.map_or_else(|| status.to_string(), |said| format!("{}: {}", said.code.to_lowercase(), said.message));
        match status {
            StatusCode::NOT_FOUND => PullError::NotFound { reference },
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                PullError::Unauthorized { reference, reason: format!("server message: {said}") }
            }
            _ => PullError::Unreachable {
                reference,
                reason: format!("unexpected status from GET request to {url}: {said}"),
            },
        }
    }
}

/// A blob download in progress.
struct Download {
    place: Arc<Place>,
    path: String,
    body: Option<Incoming>,
    /// Bytes received.
    at: u64,
    /// Failures since data was last received.
    broken: usize,
}

impl Download {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        loop {
            let failure = match &mut self.body {
                Some(body) => match timeout(STALL_TIMEOUT, next(body)).await {
                    Ok(Some(Ok(data))) => {
                        (self.at, self.broken) = (self.at + data.len() as u64, 0);
                        return Some(Ok(data));
                    }
                    Ok(Some(Err(error))) => error,
                    Ok(None) => return None,
                    Err(_) => io::Error::other(format!("no data received for {STALL_TIMEOUT:?}")),
                },
                None => io::Error::other("the registry does not resume the download"),
            };
            self.broken += 1;
            if self.broken > RESUMES_MAX {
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
        let answer = self.place.ask(blob(&self.path, self.at)).await.ok()?;
        (self.at == 0 || answer.status() == StatusCode::PARTIAL_CONTENT).then(|| answer.into_body())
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
