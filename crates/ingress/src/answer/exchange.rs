//! A request and the endpoints that may answer it. Main type: [`Sent`].
//!
//! What was not sent is sent to another endpoint. What was sent and not answered is asked again only where asking twice changes nothing
//! (RFC 9110, section 9.2.2) and there is no body that is gone.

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

/// Endpoints that are asked for one request.
const TRIES: usize = 4;

/// How long a backend may take until its answer begins, unless the rule says: as nginx.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) const TOO_LARGE: Refusal = Refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large");
const NOBODY: Refusal = Refusal(StatusCode::SERVICE_UNAVAILABLE, "no backend is ready");
const BROKEN: Refusal = Refusal(StatusCode::BAD_GATEWAY, "the backend did not answer");

/// Methods that may be asked again (RFC 9110, section 9.2.2).
pub(super) const IDEMPOTENT: [Method; 6] =
    [Method::GET, Method::HEAD, Method::OPTIONS, Method::TRACE, Method::PUT, Method::DELETE];

/// A request on its way.
pub(super) struct Sent {
    pub(super) head: Parts,
    pub(super) body: Body,
    /// The host to name.
    pub(super) host: HeaderValue,
    /// Whether the client takes trailers.
    pub(super) trailers: bool,
    /// What the client wants to speak instead.
    pub(super) upgrade: Option<HeaderValue>,
}

impl Asking<'_> {
    /// Asks one endpoint after the other.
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
            // Anew for each: endpoints may have changed meanwhile.
            let upstreams = self.state.upstreams.load_full();
            let chosen = upstreams.get(&backend.service, &backend.port).and_then(|known| known.choose(&tried));
            let Some((endpoint, others)) = chosen else { break };
            drop(upstreams);
            let answered = self.ask_one(&endpoint, request, speaks, others).await;
            let (answer, unsent) = match answered {
                Ok(response) => return Ok(response),
                // It would hardly be quicker elsewhere, and all of them would be asked at once.
                Err(Unanswered::Late) => return Err(LATE),
                Err(Unanswered::Failed(failure)) => {
                    debug!(error = %failure.error, ?endpoint, "not answered");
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
                let error = "its machine is gone".into();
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

/// Sends a copy of a request, whose answer nobody hears. Where too many are under way it is left out.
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
            debug!(?endpoint, "a copy was not answered");
        }
        drop(place);
    });
}

enum Unanswered {
    Late,
    Failed(Box<Failure>),
}

/// What the client is told of an error.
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
