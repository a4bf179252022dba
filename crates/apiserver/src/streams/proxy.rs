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
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use self::headers::ForwardedHeaders as Headers;
use self::path::ProxyPath;
use super::{IDLE_TIMEOUT, ResourceRequest};
use crate::egress::backend;
use crate::egress::dial::{connect, unreachable};
use crate::http::body::ReplyBody;
use crate::node_client::kubelet::Duplex;
use crate::response::header_value;
use crate::state::ServerState;
use crate::status::ApiError;

/// Limit on the backend's response headers, and the read buffer size.
const HEAD_BYTES: usize = 64 << 10;

/// Forwards the request and returns the backend's response.
pub(super) async fn handle(
    shared: &Arc<ServerState>,
    req: ResourceRequest<'_>,
) -> Result<Response<ReplyBody>, ApiError> {
    let backend = backend::find(shared, &req.target).await?;
    let head = req.head;
    let proxy_path = ProxyPath::of(head.uri.path());
    let headers = Headers::of(&head.headers, req.upgrade.is_some());

    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    if proxy_path.rest.is_empty() && is_read && headers.upgrade.is_none() {
        return Ok(redirect(&proxy_path, head.uri.query()));
    }

    let permit = Arc::clone(&shared.streams.permits).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let authority = head.uri.authority().map(|authority| authority.as_str());
    let host = head.text(header::HOST).or(authority).unwrap_or_default().to_owned();

    let mut request = Request::new(req.body);
    *request.method_mut() = head.method.clone();
    *request.version_mut() = Version::HTTP_11;
    *request.uri_mut() = proxy_path.target(head.uri.query()).map_err(ApiError::bad_request)?;
    *request.headers_mut() = headers.for_pod(&host, &proxy_path);

    let mut response = send(shared, connect(shared, &backend).await?, request, permit).await?;

    let backend_headers = std::mem::take(response.headers_mut());
    let upgrades = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let link = move |to: &str| proxy_path.location(to, &backend.authority(), &host);
    let mut response_headers = headers::for_client(backend_headers, upgrades, &link);
    let status = response.status();

    let body = match req.upgrade.filter(|_| upgrades) {
        Some(client) => relay::join(req.lifetime, client, response),
        None => page::rewrite(&mut response_headers, relay::body(req.lifetime, response), link),
    };

    let mut client_response = Response::new(body);
    *client_response.status_mut() = status;
    *client_response.headers_mut() = response_headers;
    Ok(client_response)
}

/// Keeps the backend connection and the stream permit alive while the response exists.
struct ConnectionGuard {
    _sender: http1::SendRequest<Incoming>,
    _permit: OwnedSemaphorePermit,
}

/// Sends a request over a dedicated connection that lives as long as the response.
///
/// # Errors
/// 503 if there is no response. See also [`check_upgrade`].
pub(crate) async fn send(
    shared: &ServerState,
    connection: impl Duplex + 'static,
    request: Request<Incoming>,
    permit: OwnedSemaphorePermit,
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

    let wants_upgrade = request.headers().contains_key(header::UPGRADE);
    let sent = timeout(IDLE_TIMEOUT, sender.send_request(request)).await;
    let mut response = sent.map_err(unreachable)?.map_err(|error| unreachable(root_cause(&error)))?;
    check_upgrade(wants_upgrade, response.status())?;

    response.extensions_mut().insert(Arc::new(ConnectionGuard { _sender: sender, _permit: permit }));
    Ok(response)
}

/// Checks that the backend switches protocols only on request, and otherwise answers that request with an error. A
/// redirect would make the client open its stream somewhere else, with its credentials (CVE-2020-8559).
fn check_upgrade(wants_upgrade: bool, status: StatusCode) -> Result<(), ApiError> {
    let upgrades = status == StatusCode::SWITCHING_PROTOCOLS;
    if upgrades && !wants_upgrade {
        return Err(unreachable("the backend switched protocols without an upgrade request"));
    }
    if wants_upgrade && !upgrades && status < StatusCode::BAD_REQUEST {
        return Err(ApiError::internal(format!("invalid upgrade response: status code {}", status.as_u16())));
    }

    Ok(())
}

/// Returns the underlying cause, without hyper's wrapper text.
fn root_cause(error: &hyper::Error) -> String {
    if error.is_incomplete_message() {
        return "EOF".to_owned();
    }
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

/// Redirects to the path with a trailing slash, which relative links need.
fn redirect(proxy_path: &ProxyPath, query: Option<&str>) -> Response<ReplyBody> {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(ReplyBody::from(Vec::new()));
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, header_value(&format!("{}/{query}", proxy_path.prefix)));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(headers::UNCACHED));
    response
}
