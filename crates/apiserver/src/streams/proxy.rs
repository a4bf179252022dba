//! `pods/proxy`, `services/proxy` and `nodes/proxy`: a request that a pod answers, whichever node runs it, or a node itself. Main item:
//! [`answer`]. Spec:
//! <https://kubernetes.io/docs/tasks/access-application-cluster/access-cluster-services/#manually-constructing-apiserver-proxy-urls>.
//!
//! The bytes travel as forwarded ports do; neither body is held. An upgraded connection is joined to the pod's. Leaves out:
//! `X-Forwarded-For`, since a client's address is not known behind a pipe.

pub(crate) mod headers;
mod links;
mod page;
mod path;
pub(crate) mod relay;

use std::sync::Arc;

use http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use self::{headers::Asked as Headers, path::Place};
use super::{Asked, IDLE_TIMEOUT};
use crate::{
    egress::{
        backend,
        dial::{connect, unreachable},
    },
    http::body::ReplyBody,
    node_client::kubelet::Duplex,
    response::header_value,
    state::ServerState,
    status::ApiError,
};

/// Bytes of a pod's answer's head, and of what is read of it at once.
const HEAD_BYTES: usize = 64 << 10;

/// Asks the pod, and gives what it answers.
pub(super) async fn answer(shared: &Arc<ServerState>, asked: Asked<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let backend = backend::find(shared, &asked.target).await?;
    let head = asked.head;
    let place = Place::of(head.uri.path());
    let headers = Headers::of(&head.headers, asked.upgrade.is_some());
    let reads = matches!(head.method, Method::GET | Method::HEAD);
    if place.rest.is_empty() && reads && headers.upgrade.is_none() {
        return Ok(redirect(&place, head.uri.query()));
    }
    let kept = Arc::clone(&shared.streams.places).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let authority = head.uri.authority().map(|authority| authority.as_str());
    let host = head.text(header::HOST).or(authority).unwrap_or_default().to_owned();
    let wants = headers.upgrade.is_some();
    let mut request = Request::new(asked.body);
    *request.method_mut() = head.method.clone();
    *request.version_mut() = Version::HTTP_11;
    *request.uri_mut() = place.target(head.uri.query()).map_err(ApiError::bad_request)?;
    *request.headers_mut() = headers.for_pod(&host, &place);
    let mut response = send(shared, connect(shared, &backend).await?, request, kept).await?;
    let fields = std::mem::take(response.headers_mut());
    let upgrades = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let link = move |to: &str| place.location(to, &backend.authority(), &host);
    let mut answer_headers = headers::for_client(fields, upgrades, &link);
    let status = response.status();
    let body = match (upgrades, asked.upgrade.filter(|_| wants)) {
        (true, Some(client)) => relay::join(asked.lease, client, response),
        (true, None) => return Err(unreachable("it changed the protocol unasked")),
        (false, _) => page::rewrite(&mut answer_headers, relay::body(asked.lease, response), link),
    };
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    *answer.headers_mut() = answer_headers;
    Ok(answer)
}

/// A request with the pod's connection that answers it, for as long as either lasts.
struct Kept {
    _sender: http1::SendRequest<Incoming>,
    _place: OwnedSemaphorePermit,
}

/// Sends a request over a connection of its own, which lasts as long as the answer.
///
/// # Errors
/// 503 where there is no answer.
pub(crate) async fn send(
    shared: &ServerState,
    connection: impl Duplex + 'static,
    request: Request<Incoming>,
    kept: OwnedSemaphorePermit,
) -> Result<Response<Incoming>, ApiError> {
    let io = TokioIo::new(connection);
    let (mut sender, connection) =
        http1::Builder::new().max_buf_size(HEAD_BYTES).handshake(io).await.map_err(unreachable)?;
    let closing = shared.closing.clone();
    tokio::spawn(async move {
        tokio::select! {
            // How it ended is known from the answer.
            _ = connection.with_upgrades() => {}
            () = closing.cancelled() => {}
        }
    });
    let sent = timeout(IDLE_TIMEOUT, sender.send_request(request)).await;
    let mut response = sent.map_err(unreachable)?.map_err(|error| unreachable(told(&error)))?;
    response.extensions_mut().insert(Arc::new(Kept { _sender: sender, _place: kept }));
    Ok(response)
}

/// What went wrong, without the library's own words around it.
fn told(error: &hyper::Error) -> String {
    if error.is_incomplete_message() {
        return "EOF".to_owned();
    }
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

/// Relative links of a page need its path to end in a slash.
fn redirect(place: &Place, query: Option<&str>) -> Response<ReplyBody> {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(ReplyBody::from(Vec::new()));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, header_value(&format!("{}/{query}", place.prefix)));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(headers::UNCACHED));
    response
}
