//! Sends a request to a backend's endpoints, with failover.
//!
//! A request that was not sent is tried on another endpoint. One that was sent but got no response is retried only if
//! it is idempotent (RFC 9110, section 9.2.2) and has no body.

use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::{Method, Request, Response, StatusCode, request::Parts};
use hyper::body::{Body as HttpBody, Incoming};
use routing::Backend;
use tokio::time::timeout;
use tracing::debug;

use super::{Asking, LATE, Refusal, addressed};
use crate::State;
use crate::body::{self, Body, Error, TooLarge};
use crate::pool::{Endpoint, Failure};

/// Maximum endpoints tried per request.
const TRIES: usize = 4;

/// The default timeout for a backend's response headers, as in nginx.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) const TOO_LARGE: Refusal = Refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large");
const NOBODY: Refusal = Refusal(StatusCode::SERVICE_UNAVAILABLE, "no backend is ready");
const BROKEN: Refusal = Refusal(StatusCode::BAD_GATEWAY, "the backend did not respond");

/// The idempotent methods (RFC 9110, section 9.2.2).
pub(super) const IDEMPOTENT: [Method; 6] =
    [Method::GET, Method::HEAD, Method::OPTIONS, Method::TRACE, Method::PUT, Method::DELETE];

/// A request that is ready to be forwarded.
pub(super) struct Sent {
    pub(super) head: Parts,
    pub(super) body: Body,
    /// The host to send.
    pub(super) host: HeaderValue,
    /// Whether the client accepts trailers.
    pub(super) trailers: bool,
    /// The protocol that the client wants to upgrade to.
    pub(super) upgrade: Option<HeaderValue>,
}

impl Asking<'_> {
    /// Tries the backend's endpoints one after another.
    pub(super) async fn exchange(&self, backend: &Backend, sent: Sent) -> Result<Response<Incoming>, Refusal> {
        let Sent { mut head, body, host, trailers, upgrade } = sent;
        let speaks = self.state.upstreams.load().get(&backend.service, &backend.port).and_then(|known| known.speaks);
        let speaks = speaks.unwrap_or(backend.speaks);
        addressed(&mut head, &host, speaks, trailers).ok_or(super::BAD_HOST)?;
        if let Some(protocol) = upgrade {
            head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            head.headers.insert(header::UPGRADE, protocol);
        }
        let again = (body.is_end_stream() && IDEMPOTENT.contains(&head.method)).then(|| head.clone());
        let mut request = Request::from_parts(head, body);
        let (mut tried, mut last) = (Vec::new(), NOBODY);
        while tried.len() < TRIES {
            // Reload for each attempt, because the endpoints may have changed.
            let upstreams = self.state.upstreams.load_full();
            let chosen = upstreams.get(&backend.service, &backend.port).and_then(|known| known.choose(&tried));
            let Some((endpoint, others)) = chosen else { break };
            drop(upstreams);
            let answered = self.ask_one(&endpoint, request, speaks, others).await;
            let (answer, unsent) = match answered {
                Ok(response) => return Ok(response),
                // Do not fail over. Another endpoint is unlikely to be faster, and all of them would end up working on
                // the request.
                Err(Unanswered::Late) => return Err(LATE),
                Err(Unanswered::Failed(failure)) => {
                    debug!(error = %failure.error, ?endpoint, "backend request failed");
                    (refusal(&failure.error), failure.unsent)
                }
            };
            tried.push(endpoint.address);
            last = answer;
            request = match (unsent, &again) {
                (Some(request), _) => request,
                (None, Some(head)) => Request::from_parts(head.clone(), body::empty()),
                (None, None) => break,
            };
        }
        Err(last)
    }

    async fn ask_one(
        &self,
        endpoint: &Arc<Endpoint>,
        request: Request<Body>,
        speaks: routing::source::Speaks,
        others: bool,
    ) -> Result<Response<Incoming>, Unanswered> {
        let limit = self.found.rule.backend_timeout.filter(|limit| *limit > 0).map_or(PATIENCE, Duration::from_millis);
        let sent = timeout(limit, endpoint.send(request, speaks, others));
        let answered = tokio::select! {
            sent = sent => sent,
            () = endpoint.lost.cancelled() => {
                let error = "the endpoint's node is unreachable".into();
                return Err(Unanswered::Failed(Box::new(Failure { error, unsent: None })));
            }
        };
        match answered {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(failure)) => {
                if failure.unsent.is_some() {
                    endpoint.pass_over();
                }
                Err(Unanswered::Failed(Box::new(failure)))
            }
            Err(_) => Err(Unanswered::Late),
        }
    }
}

/// Sends a copy of a request and ignores the response. Skips it if too many are in flight.
pub(super) fn copy(state: &Arc<State>, backend: &Backend, mut head: Parts, body: Body, host: &HeaderValue) {
    let Ok(place) = state.copies.clone().try_acquire_owned() else { return };
    let upstreams = state.upstreams.load();
    let Some(upstream) = upstreams.get(&backend.service, &backend.port) else { return };
    let speaks = upstream.speaks.unwrap_or(backend.speaks);
    let (Some((endpoint, others)), Some(())) = (upstream.choose(&[]), addressed(&mut head, host, speaks, false)) else {
        return;
    };
    tokio::spawn(async move {
        let sent = timeout(PATIENCE, endpoint.send(Request::from_parts(head, body), speaks, others));
        if !matches!(sent.await, Ok(Ok(_))) {
            debug!(?endpoint, "mirrored request failed");
        }
        drop(place);
    });
}

enum Unanswered {
    Late,
    Failed(Box<Failure>),
}

/// Maps a backend error to the response for the client.
pub(super) fn refusal(error: &Error) -> Refusal {
    let causes = std::iter::successors(Some(&**error as &(dyn std::error::Error + 'static)), |error| error.source());
    for cause in causes {
        if cause.is::<TooLarge>() {
            return TOO_LARGE;
        }
        if cause.is::<tokio::time::error::Elapsed>() {
            return LATE;
        }
    }
    BROKEN
}
