//! Handles one request, from its headers to the start of its response.
//!
//! Status codes follow other proxies: 404 without a matching rule, 403 for a denied client, 413 for an oversized body,
//! 500 for an invalid backend, 502 if the backend fails, 503 without a ready endpoint, and 504 on a timeout.

mod access;
mod auth_request;
mod balance;
mod cors;
mod exchange;
mod forward;
mod phases;
mod redirect;
mod response_rewrites;
mod retry_policy;
mod route;
mod steps;
mod timeouts;
mod upgrade;
mod variables;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use connection_budget::Permit;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use hyper::body::Incoming;
use ingress_core::RouteMatch;
use ingress_core::options::Options;
use ingress_core::source::Filter;

use crate::State;
use crate::body::{Body, empty, text};
use crate::client_certificates::Presented;
use crate::forwarded::Origin;
use crate::headers::{self, OriginText};
use crate::observe::Observation;
use crate::request_body::RequestBody;
use crate::workers::Assignment;

/// A client connection.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// The client's address.
    pub(crate) address: IpAddr,
    /// The addresses of the socket itself, after DNAT and whatever the PROXY protocol says.
    pub(crate) local_socket: SocketAddr,
    pub(crate) peer_socket: SocketAddr,
    /// The dedicated Gateway address that it connected to, or `None` for a node address.
    pub(crate) gateway: Option<IpAddr>,
    /// The node address that it connected to. Set only while the proxy shares ports with Traefik.
    pub(crate) shared_address: Option<IpAddr>,
    /// The port that it connected to.
    pub(crate) port: u16,
    /// Whether it uses TLS.
    pub(crate) secure: bool,
    /// The SNI name.
    pub(crate) server_name: Option<Arc<str>>,
    /// Its certificates, or `None` if the handshake did not request any.
    pub(crate) certificates: Option<Arc<Presented>>,
    /// Its permit under the connection limit.
    pub(crate) permit: Permit,
    pub(crate) assignment: Assignment,
    /// Its address and port, which are formatted once for all of its requests.
    pub(crate) origin_text: OnceLock<OriginText>,
}

/// An error response that the proxy generates: status code and message.
pub(crate) struct ErrorResponse(pub(crate) StatusCode, pub(crate) &'static str);

impl From<ErrorResponse> for Response<Body> {
    fn from(ErrorResponse(status, message): ErrorResponse) -> Self {
        let mut response = Response::new(text(format!("{} {message}\n", status.as_u16())));
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        response
    }
}

/// Handles a request, usually by forwarding it to a backend.
pub(crate) async fn handle_request(
    state: &Arc<State>,
    client: &Client,
    request: &mut Request<()>,
    body: Incoming,
) -> Response<Body> {
    headers::add_request_id(request.headers_mut());

    let table = state.table.load();
    let origin = Origin::of(client, request.headers(), &table.settings);
    client.attribute_to(origin, request.version());
    let mut observation = state.observer.begin(request, origin, table.settings.access_log);
    drop(table);

    // hyper leaves out the body of a response to HEAD only in HTTP/1. An HTTP/2 client treats it as a protocol error.
    let must_omit_body = request.method() == Method::HEAD && request.version() == Version::HTTP_2;

    let body = RequestBody::new(body, request.version(), &client.permit);
    let mut response =
        try_handle(state, client, origin, request, body, &mut observation).await.unwrap_or_else(Response::from);
    if must_omit_body {
        *response.body_mut() = empty();
    }

    observation.finish(response)
}

async fn try_handle(
    state: &Arc<State>,
    client: &Client,
    origin: Origin,
    request: &mut Request<()>,
    body: RequestBody,
    observation: &mut Observation,
) -> Result<Response<Body>, ErrorResponse> {
    let target = route::normalize(request)?;
    let matched = route::find(&state.table.load(), client, origin, &target, request)?;
    observation.routed(&matched);

    let rule = &matched.rule;
    let cx = BackendRequest {
        state,
        client,
        origin,
        matched: &matched,
        options: &rule.object.options,
        authority: target.authority().clone(),
        host: target.host(),
        is_logged: observation.is_logged(),
    };
    Ok(cx.serve(request, body).await)
}

/// Returns the response of a filter that responds without a backend, if there is one.
fn local_response(
    filters: &[Filter],
    origin: Origin,
    host: &str,
    uri: &Uri,
    matched: &RouteMatch,
) -> Option<Response<Body>> {
    filters.iter().find_map(|filter| match filter {
        Filter::Redirect(to) => Some(redirect::from_filter(to, origin, host, uri, matched)),
        Filter::Rewrite(rewrite) => redirect::from_rewrite(rewrite, uri, matched),
        // The regular expression matches only valid tokens.
        Filter::Challenge(thumbprint) => {
            let token = matched.captures.get(1).map(|token| String::from_utf8_lossy(token)).unwrap_or_default();
            Some(Response::new(text(format!("{token}.{thumbprint}"))))
        }
        Filter::Respond(400) => Some(ErrorResponse::from(ingress_core::InvalidTarget::Path).into()),
        Filter::Respond(status) => {
            let status = StatusCode::from_u16(*status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            Some(ErrorResponse(status, "the rule for this path cannot be enforced: see its Ingress or route").into())
        }
        _ => None,
    })
}

/// The port that HTTPS redirects lead to.
const HTTPS: u16 = 443;

/// A request to forward to a backend.
struct BackendRequest<'a> {
    state: &'a Arc<State>,
    client: &'a Client,
    origin: Origin,
    matched: &'a RouteMatch,
    options: &'a Options,
    /// The host in normal form, and the port if the client sent one.
    authority: HeaderValue,
    /// The host without the port, in lower case.
    host: &'a str,
    /// Whether the access log is on.
    is_logged: bool,
}
