//! Sends the requests for one registry host: repeats them after temporary failures, and checks redirects.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::uri::Scheme;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Full;
use http_client::{Body, Client, Error, Origin, Route, Tls, Trust, redirect_target, retry_after};
use tracing::debug;

use super::error::{FetchError, is_throttled, redact};
use super::hosts::{RegistryHost, TlsSettings};
use super::tls;

/// Maximum attempts of one request, as in containerd.
pub(super) const ATTEMPTS_MAX: u32 = 5;

/// Maximum redirects and challenges on the way to one response.
pub(super) const HOPS_MAX: usize = 15;

/// The delay before the second attempt. It doubles after each failure.
const DELAY_MIN: Duration = Duration::from_millis(200);

/// The total delay for one request. A longer wait would hold up other pulls, so it is left to the kubelet's backoff.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The total delay for one request if there is another host to try.
const MIRROR_WAIT_MAX: Duration = Duration::from_secs(3);

type Outcome = Result<Response<Body>, Error>;

pub(super) struct Transport {
    origin: Origin,
    client: Client,
    /// As in containerd, a loopback registry without a CA is not verified. Other servers that it names still are.
    loopback_client: Option<Client>,
    /// Whether an `http://` host may turn out to require TLS.
    may_need_tls: bool,
    needs_tls: AtomicBool,
    is_last_host: bool,
}

impl Transport {
    /// Creates the HTTP clients for a host. `is_last_host` means that there is no other host to fall back to.
    pub(super) fn new(host: &RegistryHost, is_last_host: bool) -> io::Result<Self> {
        let origin = Origin::of(&host.base.parse().map_err(io::Error::other)?).map_err(io::Error::other)?;
        let tls = tls::load(&host.trust)?;

        let is_local = !origin.is_tls && origin.is_loopback() && host.trust.ca_files.is_empty();
        let loopback_client =
            is_local.then(|| Client::new(Tls { trust: Trust::Unverified, ..tls.clone() }, Route::Direct));

        let has_unused_tls_settings = !origin.is_tls && host.trust != TlsSettings::default();
        let may_need_tls = is_local || has_unused_tls_settings;

        let mut client = Client::new(tls, Route::EnvironmentWithAllProxy);
        if let Some(timeout) = host.dial_timeout {
            client = client.with_connect_timeout(timeout);
        }

        Ok(Self { origin, client, loopback_client, may_need_tls, needs_tls: AtomicBool::new(false), is_last_host })
    }

    /// Returns whether a server is this host, and may therefore receive its credentials and headers.
    pub(super) fn is_own(&self, server: &Origin) -> bool {
        is_same_server(&self.origin, server)
    }

    /// Sends a request, and retries temporary failures for a limited time. Returns the last response, whatever its
    /// status.
    pub(super) async fn send(&self, request: &Request<Bytes>) -> Result<Response<Body>, FetchError> {
        let mut wait_left = if self.is_last_host { WAIT_MAX } else { MIRROR_WAIT_MAX };
        let mut outcome = self.send_detecting_tls(request).await;

        for retries in 0..ATTEMPTS_MAX - 1 {
            let Some(delay) = self.retry_delay(&outcome, retries).filter(|delay| *delay <= wait_left) else { break };
            debug!(url = redact(request.uri()), ?delay, "retrying a registry request");

            wait_left -= delay;
            tokio::time::sleep(delay).await;
            outcome = self.send_detecting_tls(request).await;
        }

        outcome.map_err(|cause| FetchError::Request { url: redact(request.uri()), cause })
    }

    /// Returns how long to wait before repeating a request, or `None` if it should not be repeated.
    fn retry_delay(&self, outcome: &Outcome, retries: u32) -> Option<Duration> {
        let backoff = DELAY_MIN * (1 << retries);
        let response = match outcome {
            Ok(response) => response,
            Err(error) => return (self.is_last_host && error.is_interruption()).then_some(backoff),
        };

        let is_failing = matches!(response.status().as_u16(), 500 | 502..=504);
        // If a mirror is failing, the next host is tried instead.
        let should_retry = is_throttled(response.status()) || (self.is_last_host && is_failing);
        should_retry.then(|| retry_after(response.headers()).unwrap_or_default().max(backoff))
    }

    /// Sends a request. If the host is configured for plain HTTP but appears to expect TLS, repeats the request with
    /// TLS and remembers that for later ones.
    async fn send_detecting_tls(&self, request: &Request<Bytes>) -> Outcome {
        if !self.may_need_tls || Origin::of(request.uri())? != self.origin {
            return self.send_once(request.clone()).await;
        }
        if self.needs_tls.load(Ordering::Relaxed) {
            return self.send_once(with_tls(request)?).await;
        }

        // A TLS server responds to plain text with 400, or closes the connection.
        let plain = self.send_once(request.clone()).await;
        let suggests_tls = match &plain {
            Ok(response) => response.status() == StatusCode::BAD_REQUEST,
            Err(error) => matches!(error, Error::Http(_) | Error::Connect { .. }),
        };
        if suggests_tls && let Ok(response) = self.send_once(with_tls(request)?).await {
            self.needs_tls.store(true, Ordering::Relaxed);
            return Ok(response);
        }

        plain
    }

    async fn send_once(&self, request: Request<Bytes>) -> Outcome {
        let is_loopback = Origin::of(request.uri())?.is_loopback();
        let client = match &self.loopback_client {
            Some(client) if is_loopback => client,
            _ => &self.client,
        };

        client.send_once(request.map(Full::new)).await
    }
}

fn with_tls(request: &Request<Bytes>) -> Result<Request<Bytes>, Error> {
    let mut url = request.uri().clone().into_parts();
    url.scheme = Some(Scheme::HTTPS);

    let mut request = request.clone();
    *request.uri_mut() = Uri::from_parts(url).map_err(|_| Error::InvalidUrl)?;
    Ok(request)
}

/// Returns whether credentials for `original` may follow a redirect to `target`. An upgrade to HTTPS keeps them.
pub(super) fn is_same_server(original: &Origin, target: &Origin) -> bool {
    let is_upgrade = !original.is_tls && target.is_tls && original.host == target.host;
    original == target || (is_upgrade && [original.port, 443].contains(&target.port))
}

/// Returns the target of a redirect. Only content that `has_digest` to verify it may leave HTTPS.
pub(super) fn follow(from: &Uri, response: &Response<Body>, has_digest: bool) -> Result<Uri, FetchError> {
    let target = redirect_target(from, response.headers()).ok_or(FetchError::Protocol("invalid redirect location"))?;
    if !has_digest && Origin::of(from)?.is_tls && !Origin::of(&target)?.is_tls {
        return Err(FetchError::Protocol("a request for a tag or token was redirected from https to http"));
    }

    Ok(target)
}
