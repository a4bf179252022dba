//! `pods/proxy`, `services/proxy` and `nodes/proxy`. See
//! <https://kubernetes.io/docs/tasks/access-application-cluster/access-cluster-services/#manually-constructing-apiserver-proxy-urls>.
//!
//! Requests use the same transport as port forwarding, and both bodies are streamed. An upgraded connection is joined
//! to the pod's. `X-Forwarded-For` is not set, because the client's address is unknown for connections forwarded by
//! another node.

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

/// Limit on the backend's response headers, and the read buffer size.
const HEAD_BYTES: usize = 64 << 10;

/// Forwards the request and returns the backend's response.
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
        (true, None) => return Err(unreachable("the backend switched protocols without an upgrade request")),
        (false, _) => page::rewrite(&mut answer_headers, relay::body(asked.lease, response), link),
    };
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    *answer.headers_mut() = answer_headers;
    Ok(answer)
}

/// Keeps the backend connection and the stream permit alive while the response exists.
struct Kept {
    _sender: http1::SendRequest<Incoming>,
    _place: OwnedSemaphorePermit,
}

/// Sends a request over a dedicated connection that lives as long as the response.
///
/// # Errors
/// 503 if there is no response.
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
            // Errors surface through the response.
            _ = connection.with_upgrades() => {}
            () = closing.cancelled() => {}
        }
    });
    let sent = timeout(IDLE_TIMEOUT, sender.send_request(request)).await;
    let mut response = sent.map_err(unreachable)?.map_err(|error| unreachable(told(&error)))?;
    response.extensions_mut().insert(Arc::new(Kept { _sender: sender, _place: kept }));
    Ok(response)
}

/// Returns the underlying cause, without hyper's wrapper text.
fn told(error: &hyper::Error) -> String {
    if error.is_incomplete_message() {
        return "EOF".to_owned();
    }
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

/// Redirects to the path with a trailing slash, which relative links need.
fn redirect(place: &Place, query: Option<&str>) -> Response<ReplyBody> {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(ReplyBody::from(Vec::new()));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, header_value(&format!("{}/{query}", place.prefix)));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(headers::UNCACHED));
    response
}
