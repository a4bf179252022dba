//! Handles one request, from its headers to the start of its response.
//!
//! Status codes follow other proxies: 404 without a matching rule, 403 for a denied client, 413 for an oversized body,
//! 500 for an invalid backend, 502 if the backend fails, 503 without a ready endpoint, and 504 on a timeout.

mod cors;
mod exchange;
mod redirect;
mod retry;
mod upgrade;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cors::CorsDecision;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::{PathAndQuery, Uri};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use hyper::upgrade::OnUpgrade;
use ingress_routes::source::{BackendProtocol, Filter, ToHttps};
use ingress_routes::{Backend, RouteMatch, RouteRequest, host};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::body::{Body, ForwardedBody, text};
use crate::{State, headers};

/// A client connection.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// The client's address.
    pub(crate) address: IpAddr,
    /// The dedicated Gateway address that it connected to, or `None` for a node address.
    pub(crate) gateway: Option<IpAddr>,
    /// The port that it connected to.
    pub(crate) port: u16,
    /// Whether it uses TLS.
    pub(crate) secure: bool,
    /// The SNI name.
    pub(crate) server_name: Option<Arc<str>>,
    /// Its permit under the connection limit.
    pub(crate) _permit: Arc<OwnedSemaphorePermit>,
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
pub(crate) async fn handle_request(state: &Arc<State>, client: &Client, request: Request<Incoming>) -> Response<Body> {
    try_handle(state, client, request).await.unwrap_or_else(Response::from)
}

async fn try_handle(
    state: &Arc<State>,
    client: &Client,
    request: Request<Incoming>,
) -> Result<Response<Body>, ErrorResponse> {
    let authority = authority(&request)?;
    let host = host::of_authority(authority.to_str().unwrap_or_default());
    let route_request = RouteRequest {
        port: client.port,
        host: &host,
        path: request.uri().path(),
        query: request.uri().query().unwrap_or_default(),
        method: request.method(),
        headers: request.headers(),
    };
    let found = find(state, client, &route_request)?;
    let rule = found.rule.clone();
    let within = |ranges: &[ipnet::IpNet]| ranges.iter().any(|range| range.contains(&client.address));
    if within(&rule.refused_clients) || !(rule.clients.is_empty() || within(&rule.clients)) {
        return Err(ErrorResponse(StatusCode::FORBIDDEN, "access from this address is denied"));
    }
    let to_https = match rule.to_https {
        _ if client.secure => false,
        ToHttps::Never => false,
        ToHttps::Always => true,
        ToHttps::WithCertificate => state.certificate(client.gateway, HTTPS, &host).is_some(),
    };
    if to_https {
        return Ok(redirect::to_https(&host, request.uri()));
    }
    let backend_request = BackendRequest { state, client, found: &found, host: authority };
    let grant = CorsDecision::of(&rule.filters, &request);
    if let Some(response) = grant.as_ref().and_then(CorsDecision::preflight) {
        return Ok(response);
    }
    let response = match local_response(&rule.filters, client, &host, request.uri(), &found) {
        Some(response) => response,
        None => backend_request.dispatch_with_timeout(request).await.unwrap_or_else(Response::from),
    };
    Ok(grant.iter().fold(response, |response, grant| grant.apply(response)))
}

/// Returns the rule for a request. On node addresses any connection may serve any host, because many objects share
/// those listeners.
fn find(state: &State, client: &Client, route_request: &RouteRequest<'_>) -> Result<RouteMatch, ErrorResponse> {
    let all = state.table.load();
    let table = all.at(client.gateway, client.port).ok_or(NOT_FOUND)?;
    let is_other_listener = |named: &str| table.is_misdirected(client.port, named, route_request.host);
    // A connection may be older than its listener's protocol.
    let is_misdirected = || {
        table.is_secure(client.port) != client.secure || client.server_name.as_deref().is_some_and(is_other_listener)
    };
    if client.gateway.is_some() && is_misdirected() {
        return Err(ErrorResponse(
            StatusCode::MISDIRECTED_REQUEST,
            "this host must be requested on another connection",
        ));
    }
    table.find(route_request).ok_or(NOT_FOUND)
}

/// Returns the response of a filter that responds without a backend, if there is one.
fn local_response(
    filters: &[Filter],
    client: &Client,
    host: &str,
    uri: &Uri,
    found: &RouteMatch,
) -> Option<Response<Body>> {
    filters.iter().find_map(|filter| match filter {
        Filter::Redirect(to) => Some(redirect::from_filter(to, client, host, uri, found)),
        // The regular expression matches only valid tokens.
        Filter::Challenge(thumbprint) => {
            let token = found.captures.get(1).map_or("", String::as_str);
            Some(Response::new(text(format!("{token}.{thumbprint}"))))
        }
        Filter::Respond(status) => {
            let status = StatusCode::from_u16(*status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            Some(ErrorResponse(status, "the rule for this path cannot be enforced: see its Ingress or route").into())
        }
        _ => None,
    })
}

/// The port that HTTPS redirects lead to.
const HTTPS: u16 = 443;

const NOT_FOUND: ErrorResponse = ErrorResponse(StatusCode::NOT_FOUND, "no route matches this host and path");
const TIMED_OUT: ErrorResponse = ErrorResponse(StatusCode::GATEWAY_TIMEOUT, "the backend timed out");
const BAD_HOST: ErrorResponse = ErrorResponse(StatusCode::BAD_REQUEST, "the request must specify exactly one host");

/// Returns the request's authority. There must be exactly one, and the Host header and the URI must agree (RFC 9112,
/// section 3.2).
fn authority(request: &Request<Incoming>) -> Result<HeaderValue, ErrorResponse> {
    if request.method() == Method::CONNECT {
        return Err(ErrorResponse(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"));
    }
    let mut named = request.headers().get_all(header::HOST).iter();
    let (first, second) = (named.next(), named.next());
    let within = request.uri().authority().map(|authority| HeaderValue::from_str(authority.as_str()));
    match (within, first, second) {
        (_, _, Some(_)) => Err(BAD_HOST),
        (Some(Ok(uri)), Some(field), _) if !uri.as_bytes().eq_ignore_ascii_case(field.as_bytes()) => Err(BAD_HOST),
        (Some(Ok(uri)), ..) => Ok(uri),
        (None, Some(field), _) => Ok(field.clone()),
        (None, None, _) if request.version() < Version::HTTP_11 => Ok(HeaderValue::from_static("")),
        _ => Err(BAD_HOST),
    }
}

/// A request to forward to a backend.
struct BackendRequest<'a> {
    state: &'a Arc<State>,
    client: &'a Client,
    found: &'a RouteMatch,
    host: HeaderValue,
}

impl BackendRequest<'_> {
    async fn dispatch_with_timeout(&self, request: Request<Incoming>) -> Result<Response<Body>, ErrorResponse> {
        match self.found.rule.request_timeout.filter(|limit| *limit > 0).map(Duration::from_millis) {
            None => self.dispatch(request).await,
            Some(limit) => timeout(limit, self.dispatch(request)).await.unwrap_or(Err(TIMED_OUT)),
        }
    }

    /// Selects a backend and applies its filters, which may respond themselves.
    async fn dispatch(&self, request: Request<Incoming>) -> Result<Response<Body>, ErrorResponse> {
        let rule = &self.found.rule;
        let backend = rule
            .choose(|total| rand::random_range(0..total))
            .ok_or(ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "no backend is set"))?;
        if backend.service.name.is_empty() {
            return Err(ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the backend is missing or not permitted"));
        }
        let host = host::of_authority(self.host.to_str().unwrap_or_default());
        let grant = CorsDecision::of(&backend.filters, &request);
        if let Some(response) = grant.as_ref().and_then(CorsDecision::preflight) {
            return Ok(response);
        }
        let response = match local_response(&backend.filters, self.client, &host, request.uri(), self.found) {
            Some(response) => response,
            None => self.forward(backend, request).await.unwrap_or_else(Response::from),
        };
        Ok(grant.iter().fold(response, |response, grant| grant.apply(response)))
    }

    async fn forward(
        &self,
        backend: &Backend,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, ErrorResponse> {
        let rule = &self.found.rule;
        let too_large = rule.body_limit.is_some_and(|limit| request.body().size_hint().lower() > limit);
        if too_large {
            return Err(exchange::TOO_LARGE);
        }
        let upgrade = upgrade::requested(&mut request);
        let (mut head, body) = request.into_parts();
        let trailers = head.headers.get(header::TE).is_some_and(|value| value == "trailers");
        headers::strip(&mut head.headers);
        headers::set_forwarded(&mut head.headers, self.client, &self.host);
        // The server itself sends 100 Continue when the body is first read.
        head.headers.remove(header::EXPECT);
        let mut host = self.host.clone();
        for filter in rule.filters.iter().chain(&backend.filters) {
            match filter {
                Filter::RequestHeaders(change) => headers::change(&mut head.headers, change),
                Filter::Rewrite(rewrite) => {
                    let named = rewrite.host.as_ref().and_then(|host| HeaderValue::from_str(host).ok());
                    host = named.unwrap_or(host);
                    if let Some(change) = &rewrite.path {
                        head.uri = redirect::changed(change, &head.uri, self.found).ok_or(BAD_PATH)?;
                    }
                }
                _ => {}
            }
        }
        let mut body = ForwardedBody::new(body, rule.body_limit);
        for filter in rule.filters.iter().chain(&backend.filters) {
            if let Filter::Mirror(mirror) = filter
                && rand::random_range(0..1_000_000) < mirror.per_million
            {
                exchange::mirror(self.state, &mirror.backend, head.clone(), body.copy(), &host);
            }
        }
        let body = body.boxed_unsync();
        let sent = exchange::OutboundRequest {
            head,
            body,
            host,
            trailers,
            upgrade: upgrade.as_ref().map(|(name, _)| name.clone()),
        };
        let response = self.send_with_retries(backend, sent).await?;
        Ok(self.relay(backend, response, upgrade.map(|(_, client)| client)))
    }

    fn relay(&self, backend: &Backend, mut response: Response<Incoming>, client: Option<OnUpgrade>) -> Response<Body> {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return upgrade::relay(response, client, self.client.clone());
        }
        headers::strip(response.headers_mut());
        for filter in self.found.rule.filters.iter().chain(&backend.filters) {
            if let Filter::ResponseHeaders(change) = filter {
                headers::change(response.headers_mut(), change);
            }
        }
        response.map(|body| body.map_err(Into::into).boxed_unsync())
    }
}

const BAD_PATH: ErrorResponse = ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the rewritten path is invalid");

/// Rewrites the request head for the backend's protocol.
fn prepare_head(head: &mut Parts, host: &HeaderValue, protocol: BackendProtocol, trailers: bool) -> Option<()> {
    let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    head.extensions.clear();
    if protocol == BackendProtocol::H2c {
        head.version = Version::HTTP_2;
        head.headers.remove(header::HOST);
        if trailers {
            head.headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
        let authority = if host.is_empty() { "localhost" } else { host.to_str().ok()? };
        head.uri = Uri::builder().scheme("http").authority(authority).path_and_query(path).build().ok()?;
        return Some(());
    }
    head.version = Version::HTTP_11;
    head.headers.insert(header::HOST, host.clone());
    head.uri = Uri::from(path);
    join_cookies(&mut head.headers);
    Some(())
}

/// HTTP/2 may split the Cookie header, but HTTP/1.1 may not (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let all: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if all.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&all.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}
