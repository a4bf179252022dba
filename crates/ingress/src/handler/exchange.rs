//! Sends a request to one of a backend's endpoints, and tries other endpoints if that one fails.
//!
//! A request that was not sent is tried on another endpoint. One that was sent but got no response is retried only if
//! it is idempotent (RFC 9110, section 9.2.2) and has no body. The retries that a route asks for are in `retry_policy`.

use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body as HttpBody, Incoming};
use ingress_core::Backend;
use ingress_core::options::BackendTls;
use ingress_core::source::{BackendProtocol, Dialect};
use tracing::debug;

use super::phases::Head;
use super::timeouts::{NGINX_TIMEOUT, Timeouts};
use super::{BackendRequest, ErrorResponse};
use crate::State;
use crate::body::{self, Body, ClientTimedOut, Error, Progress, TooLarge};
use crate::observe::Served;
use crate::pool::{Endpoint, Failure};
use crate::spool::SpoolError;
use crate::upstreams::{Choice, Preference, Upstream};

/// Maximum endpoints tried per request.
const TRIES: usize = 4;

pub(super) const TOO_LARGE: ErrorResponse = ErrorResponse(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large");
pub(super) const TIMED_OUT: ErrorResponse = ErrorResponse(StatusCode::GATEWAY_TIMEOUT, "the backend timed out");
pub(super) const CLIENT_TIMED_OUT: ErrorResponse =
    ErrorResponse(StatusCode::REQUEST_TIMEOUT, "the request's body did not arrive in time");
const NO_ENDPOINTS: ErrorResponse = ErrorResponse(StatusCode::SERVICE_UNAVAILABLE, "no backend is ready");
const BAD_HOST: ErrorResponse = ErrorResponse(StatusCode::BAD_REQUEST, "the host for the backend is invalid");

/// The idempotent methods (RFC 9110, section 9.2.2).
pub(super) const IDEMPOTENT: [Method; 6] =
    [Method::GET, Method::HEAD, Method::OPTIONS, Method::TRACE, Method::PUT, Method::DELETE];

/// A request that is ready to be forwarded.
pub(super) struct OutboundRequest {
    pub(super) head: Parts,
    pub(super) body: Body,
    /// The host to send.
    pub(super) host: HeaderValue,
    /// Whether the client accepts trailers.
    pub(super) trailers: bool,
    /// The protocol that the client wants to upgrade to.
    pub(super) upgrade: Option<HeaderValue>,
    pub(super) preference: Preference,
    /// If set, the read timeout starts only when the body has been sent.
    pub(super) progress: Option<Progress>,
}

impl OutboundRequest {
    /// Creates a request that the proxy makes by itself.
    pub(super) fn without_body(method: Method, uri: Uri, host: HeaderValue, mut headers: HeaderMap) -> Self {
        headers.remove(header::CONTENT_LENGTH);

        let (mut head, ()) = Head::default().into_parts();
        head.method = method;
        head.uri = uri;
        head.headers = headers;

        let preference = Preference::RoundRobin;
        Self { head, body: body::empty(), host, trailers: false, upgrade: None, preference, progress: None }
    }
}

/// A backend, and how to reach it.
#[derive(Clone, Copy)]
pub(super) struct Transport<'a> {
    pub(super) backend: &'a Backend,
    /// Applies if the Service does not specify one.
    pub(super) protocol: BackendProtocol,
    pub(super) tls: Option<&'a Arc<BackendTls>>,
    /// Whether an endpoint gets its own address as the host.
    pub(super) hides_host: bool,
    pub(super) timeouts: Timeouts,
}

impl<'a> Transport<'a> {
    pub(super) fn new(backend: &'a Backend, read_timeout: Duration) -> Self {
        Self {
            backend,
            protocol: backend.speaks,
            tls: backend.tls.as_ref(),
            hides_host: false,
            timeouts: Timeouts::fixed(read_timeout),
        }
    }

    /// Returns the protocol that the backend's Service specifies, or else that of the transport.
    pub(super) fn protocol_of(&self, upstream: Option<&Upstream>) -> BackendProtocol {
        let protocol = upstream.and_then(|upstream| upstream.protocol).unwrap_or(self.protocol);
        if self.backend.tls.is_some() {
            let is_http2 = protocol.is_http2() || self.protocol.is_http2();
            return if is_http2 { BackendProtocol::H2 } else { BackendProtocol::Https };
        }

        // A Service's `appProtocol` must not turn off TLS that is configured in detail.
        let is_configured = self.tls.is_some() && matches!(self.protocol, BackendProtocol::Https | BackendProtocol::H2);
        if is_configured { self.protocol } else { protocol }
    }

    /// Sends a request to one endpoint. If its node becomes unreachable, a request that was sent is abandoned only if
    /// `can_repeat` says so, because the node may come back.
    async fn attempt(
        &self,
        state: &State,
        endpoint: &Arc<Endpoint>,
        mut request: Box<Request<Body>>,
        connect_timeout: Duration,
        progress: Option<&Progress>,
        can_repeat: impl Fn() -> bool,
    ) -> Result<Response<Incoming>, AttemptError> {
        loop {
            let checkout = async {
                let tls = self.tls.map(|settings| state.client_tls(settings)).transpose()?;
                endpoint.checkout(self.protocol, tls, connect_timeout).await
            };
            let connection = tokio::select! {
                biased;
                connection = checkout => connection,
                error = endpoint.until_lost() => Err(error),
            };
            let connection = match connection {
                Ok(connection) => connection,
                Err(error) => return Err(AttemptError::Failed(Failure { error, unsent: Some(request) })),
            };

            let is_reused = connection.is_reused();
            let abandoned = async {
                let error = endpoint.until_lost().await;
                can_repeat().then_some(error)
            };
            let result = tokio::select! {
                biased;
                result = endpoint.send(connection, request) => result,
                Some(error) = abandoned => Err(Failure { error, unsent: None }),
                response = self.timeouts.expire(progress, self.protocol) => return Err(AttemptError::Timeout(response)),
            };

            match result {
                // The backend closed an idle connection, which does not mean that it is unhealthy.
                Err(Failure { unsent: Some(unsent), .. }) if is_reused => request = unsent,
                result => return result.map_err(AttemptError::Failed),
            }
        }
    }

    /// Replaces the request's host with the endpoint's own.
    fn address_to(self, endpoint: &Endpoint, request: Request<Body>) -> Option<Request<Body>> {
        let host = match &self.backend.external {
            Some(name) if !name.contains(':') => format!("{name}:{}", endpoint.address.port()),
            _ => endpoint.address.to_string(),
        };

        let (mut head, body) = request.into_parts();
        prepare_head(&mut head, &host.try_into().ok()?, self.protocol, false)?;
        Some(Request::from_parts(head, body))
    }
}

enum AttemptError {
    Timeout(ErrorResponse),
    Failed(Failure),
}

impl BackendRequest<'_> {
    /// Tries the backend's endpoints one after another.
    pub(super) async fn exchange(
        &self,
        mut transport: Transport<'_>,
        outbound: OutboundRequest,
    ) -> Result<Response<Incoming>, ErrorResponse> {
        let OutboundRequest { mut head, body, host, trailers, upgrade, preference, progress } = outbound;
        let backend = transport.backend;
        if backend.external.is_some() {
            count_hop(&mut head.headers)?;
        }

        let mut upstream = self.state.upstream(backend).await;
        transport.protocol = transport.protocol_of(upstream.as_deref());

        // nginx asks only gRPC backends for trailers.
        let trailers = trailers && (transport.protocol.is_http2() || self.dialect() != Dialect::Nginx);
        prepare_head(&mut head, &host, transport.protocol, trailers).ok_or(BAD_HOST)?;
        if let Some(protocol) = upgrade {
            head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            head.headers.insert(header::UPGRADE, protocol);
        }

        declare_chunked(&mut head, &body, transport.protocol);

        let repeatable = (body.is_end_stream() && IDEMPOTENT.contains(&head.method)).then(|| head.clone());
        let mut request = Box::new(Request::from_parts(head, body));
        let mut tried = Vec::new();
        let mut last_error = NO_ENDPOINTS;

        while tried.len() < TRIES {
            let chosen = upstream.and_then(|upstream| upstream.choose(&tried, preference));
            let Some(Choice { endpoint, has_others }) = chosen else { break };
            if transport.hides_host {
                *request = transport.address_to(&endpoint, *request).ok_or(BAD_HOST)?;
            }

            let is_last = !has_others || tried.len() + 1 == TRIES;
            let connect_timeout = if is_last { transport.timeouts.connect } else { transport.timeouts.failover };
            let can_repeat = || {
                let current = self.state.upstreams.load().get(&backend.service, &backend.port);
                repeatable.is_some() && current.is_some_and(|upstream| !upstream.endpoints().is_empty())
            };

            let attempt =
                transport.attempt(self.state, &endpoint, request, connect_timeout, progress.as_ref(), can_repeat);
            let failure = match attempt.await {
                Ok(mut response) => {
                    self.record_backend(backend, &endpoint, &mut response);
                    return Ok(response);
                }
                // Do not fail over. Another endpoint is unlikely to be faster, and all of them would end up working on
                // the request.
                Err(AttemptError::Timeout(response)) => return Err(response),
                Err(AttemptError::Failed(failure)) => failure,
            };

            debug!(error = %failure.error, ?endpoint, "backend request failed");
            tried.push(endpoint.address);
            last_error = to_error_response(&failure.error);

            request = match (failure.unsent, &repeatable) {
                (Some(unsent), _) => {
                    endpoint.mark_failed();
                    unsent
                }
                (None, Some(head)) => Box::new(Request::from_parts(head.clone(), body::empty())),
                (None, None) => break,
            };

            // The endpoints may have changed meanwhile.
            upstream = self.state.upstream(backend).await;
        }
        Err(last_error)
    }

    /// Adds [`Served`], unless nothing would read more from it than the rule says. An extension takes four allocations.
    fn record_backend(&self, backend: &Backend, endpoint: &Endpoint, response: &mut Response<Incoming>) {
        let is_first = self.matched.rule.backends.first().is_some_and(|first| std::ptr::eq(first, backend));
        if is_first && !self.is_logged && self.options.affinity.is_none() {
            return;
        }

        let served = Served { service: backend.service.name.clone(), address: endpoint.address, endpoint: endpoint.id };
        response.extensions_mut().insert(served);
    }
}

/// Rewrites the request head for the backend's protocol. Returns `None` if `host` is invalid as an HTTP/2 authority.
fn prepare_head(head: &mut Parts, host: &HeaderValue, protocol: BackendProtocol, trailers: bool) -> Option<()> {
    let path =
        std::mem::take(&mut head.uri).into_parts().path_and_query.unwrap_or_else(|| PathAndQuery::from_static("/"));
    head.extensions.clear();
    if trailers {
        head.headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }

    if !protocol.is_http2() {
        head.version = Version::HTTP_11;
        head.headers.insert(header::HOST, host.clone());
        head.uri = Uri::from(path);
        join_cookies(&mut head.headers);
        return Some(());
    }

    head.version = Version::HTTP_2;
    head.headers.remove(header::HOST);

    let authority = if host.is_empty() { "localhost" } else { host.to_str().ok()? };
    let scheme = if protocol == BackendProtocol::H2 { "https" } else { "http" };
    head.uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(path).build().ok()?;
    Some(())
}

/// Marks a body of unknown size as chunked. hyper would otherwise drop the body of a GET.
fn declare_chunked(head: &mut Parts, body: &Body, protocol: BackendProtocol) {
    if body.size_hint().exact().is_none() && !protocol.is_http2() {
        head.headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
}

/// HTTP/2 may split the Cookie header, but HTTP/1.1 may not (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(header::COOKIE).iter().nth(1).is_none() {
        return;
    }

    let cookies: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
        headers.insert(header::COOKIE, joined);
    }
}

/// Marks a request that leaves the cluster (RFC 8586), because an external host can lead back to this proxy.
fn count_hop(headers: &mut HeaderMap) -> Result<(), ErrorResponse> {
    const MAX_HOPS: usize = 3;

    if crate::headers::list(headers, "cdn-loop").filter(|hop| *hop == "mesh").count() >= MAX_HOPS {
        return Err(ErrorResponse(StatusCode::LOOP_DETECTED, "the backend leads back to this proxy"));
    }
    headers.append("cdn-loop", HeaderValue::from_static("mesh"));
    Ok(())
}

/// Sends a copy of a request and ignores the response. Skips it if too many are in flight.
pub(super) fn mirror(state: &Arc<State>, backend: &Backend, mut head: Parts, body: Body, host: &HeaderValue) {
    let Ok(permit) = state.mirror_permits.clone().try_acquire_owned() else { return };
    let Some(upstream) = state.upstreams.load().get(&backend.service, &backend.port) else { return };
    let Some(Choice { endpoint, .. }) = upstream.choose(&[], Preference::RoundRobin) else { return };

    let speaks = Transport::new(backend, NGINX_TIMEOUT).protocol_of(Some(&upstream));
    let backend = Backend { speaks, tls: backend.tls.clone(), ..Backend::default() };
    if prepare_head(&mut head, host, backend.speaks, false).is_none() {
        return;
    }

    // A copy does not know its size, even if the request has declared one.
    if !head.headers.contains_key(header::CONTENT_LENGTH) {
        declare_chunked(&mut head, &body, backend.speaks);
    }

    let state = state.clone();
    tokio::spawn(async move {
        let transport = Transport::new(&backend, NGINX_TIMEOUT);
        let request = Box::new(Request::from_parts(head, body));
        if transport.attempt(&state, &endpoint, request, transport.timeouts.connect, None, || false).await.is_err() {
            debug!(?endpoint, "mirrored request failed");
        }
        drop(permit);
    });
}

/// Maps a backend error to the response for the client.
pub(super) fn to_error_response(error: &Error) -> ErrorResponse {
    let causes = std::iter::successors(Some(&**error as &(dyn std::error::Error + 'static)), |error| error.source());
    for cause in causes {
        if cause.is::<TooLarge>() {
            return TOO_LARGE;
        }
        if cause.is::<ClientTimedOut>() {
            return CLIENT_TIMED_OUT;
        }
        if cause.is::<SpoolError>() {
            return ErrorResponse(
                StatusCode::INSUFFICIENT_STORAGE,
                "the request cannot be buffered; send it with a Content-Length",
            );
        }
        if cause.is::<tokio::time::error::Elapsed>() {
            return TIMED_OUT;
        }
        if cause.is::<http_client::Error>() {
            return ErrorResponse(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the server's TLS certificate could not be verified",
            );
        }
    }
    ErrorResponse(StatusCode::BAD_GATEWAY, "the backend did not respond")
}
