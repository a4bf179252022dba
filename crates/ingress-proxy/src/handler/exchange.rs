//! Sends a request to a backend's endpoints, with failover.
//!
//! A request that was not sent is tried on another endpoint. One that was sent but got no response is retried only if
//! it is idempotent (RFC 9110, section 9.2.2) and has no body.

use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use hyper::body::{Body as HttpBody, Incoming};
use ingress_routes::Backend;
use ingress_routes::source::BackendProtocol;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::{BackendRequest, ErrorResponse, TIMED_OUT, prepare_head};
use crate::State;
use crate::body::{self, Body, Error, Progress, TooLarge};
use crate::observe::Served;
use crate::pool::{CONNECT_TIMEOUT, Endpoint, FAILOVER_CONNECT_TIMEOUT, Failure};
use crate::upstreams::Preference;

/// Maximum endpoints tried per request.
const TRIES: usize = 4;

/// The default timeout for a backend's response headers, as in nginx.
const DEFAULT_BACKEND_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) const TOO_LARGE: ErrorResponse = ErrorResponse(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large");
const NO_ENDPOINTS: ErrorResponse = ErrorResponse(StatusCode::SERVICE_UNAVAILABLE, "no backend is ready");
const BACKEND_FAILED: ErrorResponse = ErrorResponse(StatusCode::BAD_GATEWAY, "the backend did not respond");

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
    /// If set, the backend timeout restarts whenever a part of the body is sent.
    pub(super) progress: Option<Progress>,
}

impl BackendRequest<'_> {
    /// Tries the backend's endpoints one after another.
    pub(super) async fn exchange(
        &self,
        backend: &Backend,
        sent: OutboundRequest,
    ) -> Result<Response<Incoming>, ErrorResponse> {
        let OutboundRequest { mut head, body, host, trailers, upgrade, preference, progress } = sent;
        if backend.external.is_some() {
            count_hop(&mut head.headers)?;
        }
        let backend_protocol =
            self.state.upstreams.load().get(&backend.service, &backend.port).and_then(|known| known.protocol);
        let backend_protocol = backend_protocol.unwrap_or(backend.speaks);
        prepare_head(&mut head, &host, backend_protocol, trailers).ok_or(super::BAD_HOST)?;
        if let Some(protocol) = upgrade {
            head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            head.headers.insert(header::UPGRADE, protocol);
        }
        let again = (body.is_end_stream() && IDEMPOTENT.contains(&head.method)).then(|| head.clone());
        let mut request = Request::from_parts(head, body);
        let (mut tried, mut last) = (Vec::new(), NO_ENDPOINTS);
        while tried.len() < TRIES {
            // Reload for each attempt, because the endpoints may have changed.
            let chosen = self.state.upstream(backend).await.and_then(|known| known.choose(&tried, preference));
            let Some((endpoint, others)) = chosen else { break };
            let result = self.try_endpoint(&endpoint, request, backend_protocol, others, progress.as_ref()).await;
            let (error_response, unsent) = match result {
                Ok(mut response) => {
                    let service = backend.service.name.clone();
                    response.extensions_mut().insert(Served {
                        service,
                        address: endpoint.address,
                        endpoint: endpoint.id,
                    });
                    return Ok(response);
                }
                // Do not fail over. Another endpoint is unlikely to be faster, and all of them would end up working on
                // the request.
                Err(AttemptError::Timeout) => return Err(TIMED_OUT),
                Err(AttemptError::Failed(failure)) => {
                    debug!(error = %failure.error, ?endpoint, "backend request failed");
                    (to_error_response(&failure.error), failure.unsent)
                }
            };
            tried.push(endpoint.address);
            last = error_response;
            request = match (unsent, &again) {
                (Some(request), _) => request,
                (None, Some(head)) => Request::from_parts(head.clone(), body::empty()),
                (None, None) => break,
            };
        }
        Err(last)
    }

    async fn try_endpoint(
        &self,
        endpoint: &Arc<Endpoint>,
        request: Request<Body>,
        backend_protocol: BackendProtocol,
        others: bool,
        progress: Option<&Progress>,
    ) -> Result<Response<Incoming>, AttemptError> {
        let default = if others { FAILOVER_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let connect = duration(self.options.connect_timeout).unwrap_or(default);
        let result = tokio::select! {
            sent = endpoint.send(request, backend_protocol, connect) => sent,
            () = self.backend_timeout(progress) => return Err(AttemptError::Timeout),
            () = endpoint.lost.cancelled() => {
                let error = "the endpoint's node is unreachable".into();
                return Err(AttemptError::Failed(Box::new(Failure { error, unsent: None })));
            }
        };
        result.map_err(|failure| {
            if failure.unsent.is_some() {
                endpoint.mark_failed();
            }
            AttemptError::Failed(Box::new(failure))
        })
    }

    /// Completes when the backend has taken too long to accept the request or to respond.
    async fn backend_timeout(&self, progress: Option<&Progress>) {
        let [send, read] = [self.options.send_timeout, self.found.rule.backend_timeout].map(duration);
        let read = read.unwrap_or(DEFAULT_BACKEND_TIMEOUT);
        // A streaming call sends no more of its body while it waits for the response.
        let (started, send) = (Instant::now(), send.unwrap_or(read.max(DEFAULT_BACKEND_TIMEOUT)));
        loop {
            let (last, is_sent) = progress.map_or((started, true), |progress| *progress.lock());
            let (deadline, now) = (last.max(started) + if is_sent { read } else { send }, Instant::now());
            if deadline <= now {
                return;
            }
            // The read timeout can be shorter, and starts when the body ends.
            sleep_until(deadline.min(now + read)).await;
        }
    }
}

fn duration(milliseconds: Option<u64>) -> Option<Duration> {
    milliseconds.filter(|limit| *limit > 0).map(Duration::from_millis)
}

/// Marks a request that leaves the cluster (RFC 8586), because an external host can lead back to this proxy.
fn count_hop(headers: &mut http::HeaderMap) -> Result<(), ErrorResponse> {
    const MAX_HOPS: usize = 3;
    let hops = headers.get_all("cdn-loop").iter().flat_map(|value| value.to_str().unwrap_or_default().split(','));
    if hops.filter(|hop| hop.trim() == "mesh").count() >= MAX_HOPS {
        return Err(ErrorResponse(StatusCode::LOOP_DETECTED, "the backend leads back to this proxy"));
    }
    headers.append("cdn-loop", HeaderValue::from_static("mesh"));
    Ok(())
}

/// Sends a copy of a request and ignores the response. Skips it if too many are in flight.
pub(super) fn mirror(state: &Arc<State>, backend: &Backend, mut head: Parts, body: Body, host: &HeaderValue) {
    let Ok(permit) = state.mirror_permits.clone().try_acquire_owned() else { return };
    let upstreams = state.upstreams.load();
    let Some(upstream) = upstreams.get(&backend.service, &backend.port) else { return };
    let backend_protocol = upstream.protocol.unwrap_or(backend.speaks);
    let (Some((endpoint, _)), Some(())) =
        (upstream.choose(&[], Preference::RoundRobin), prepare_head(&mut head, host, backend_protocol, false))
    else {
        return;
    };
    tokio::spawn(async move {
        let sent = timeout(
            DEFAULT_BACKEND_TIMEOUT,
            endpoint.send(Request::from_parts(head, body), backend_protocol, CONNECT_TIMEOUT),
        );
        if !matches!(sent.await, Ok(Ok(_))) {
            debug!(?endpoint, "mirrored request failed");
        }
        drop(permit);
    });
}

enum AttemptError {
    Timeout,
    Failed(Box<Failure>),
}

/// Maps a backend error to the response for the client.
pub(super) fn to_error_response(error: &Error) -> ErrorResponse {
    let causes = std::iter::successors(Some(&**error as &(dyn std::error::Error + 'static)), |error| error.source());
    for cause in causes {
        if cause.is::<TooLarge>() {
            return TOO_LARGE;
        }
        if cause.is::<tokio::time::error::Elapsed>() {
            return TIMED_OUT;
        }
    }
    BACKEND_FAILED
}
