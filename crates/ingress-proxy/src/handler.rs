//! Handles one request, from its headers to the start of its response.
//!
//! Status codes follow other proxies: 404 without a matching rule, 403 for a denied client, 413 for an oversized body,
//! 500 for an invalid backend, 502 if the backend fails, 503 without a ready endpoint, and 504 on a timeout.

mod access;
mod auth_request;
mod balance;
mod cors;
mod exchange;
mod redirect;
mod retry;
mod upgrade;
mod variables;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use access::Grant;
use cors::CorsDecision;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::{PathAndQuery, Uri};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use hyper::upgrade::OnUpgrade;
use ingress_routes::options::Options;
use ingress_routes::source::{BackendProtocol, Filter, ToHttps};
use ingress_routes::{Backend, RouteMatch, RouteRequest, host};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::body::{self, Body, ForwardedBody, text};
use crate::client_certificates::Presented;
use crate::forwarded::Origin;
use crate::observe::Observation;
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
    /// Its certificates, or `None` if the handshake did not request any.
    pub(crate) certificates: Option<Arc<Presented>>,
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
pub(crate) async fn handle_request(
    state: &Arc<State>,
    client: &Client,
    mut request: Request<Incoming>,
) -> Response<Body> {
    if let Ok(id) = HeaderValue::try_from(format!("{:032x}", rand::random::<u128>())) {
        request.headers_mut().entry("x-request-id").or_insert(id);
    }
    let table = state.table.load_full();
    let origin = Origin::of(client, request.headers(), &table.settings);
    let mut observation = state.observer.begin(&request, origin, table.settings.access_log);
    drop(table);
    let response = try_handle(state, client, origin, request, &mut observation).await;
    observation.finish(response.unwrap_or_else(Response::from))
}

async fn try_handle(
    state: &Arc<State>,
    client: &Client,
    origin: Origin,
    request: Request<Incoming>,
    observation: &mut Observation,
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
    observation.routed(&found);
    let rule = &found.rule;
    let cx =
        BackendRequest { state, client, origin, found: &found, options: &rule.object.options, authority, host: &host };
    let is_allowlisted = cx.check_address()?;
    let to_https = match rule.to_https {
        _ if origin.secure => false,
        _ if found.client_ca().is_some_and(|ca| !ca.optional) => true,
        ToHttps::Never => false,
        ToHttps::Always => true,
        ToHttps::WithCertificate => state.certificate(client.gateway, HTTPS, &host).is_some(),
    };
    if to_https {
        return Ok(redirect::to_https(&host, request.uri()));
    }
    let cors = CorsDecision::of(&rule.filters, &request);
    if let Some(response) = cors.as_ref().and_then(CorsDecision::preflight) {
        return Ok(response);
    }
    let response = cx.admit_and_dispatch(request, is_allowlisted).await;
    Ok(cors.iter().fold(response, |response, cors| cors.apply(response)))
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
    origin: Origin,
    host: &str,
    uri: &Uri,
    found: &RouteMatch,
) -> Option<Response<Body>> {
    filters.iter().find_map(|filter| match filter {
        Filter::Redirect(to) => Some(redirect::from_filter(to, origin, host, uri, found)),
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
    origin: Origin,
    found: &'a RouteMatch,
    options: &'a Options,
    /// The host as the client sent it.
    authority: HeaderValue,
    /// The host without the port, in lower case.
    host: &'a str,
}

impl BackendRequest<'_> {
    async fn admit_and_dispatch(&self, request: Request<Incoming>, is_allowlisted: bool) -> Response<Body> {
        let limits = &self.options.limits;
        let Some(active) = self.state.limiter.admit(&self.found.rule.object.name, self.origin.address, limits) else {
            let status = StatusCode::from_u16(limits.status).unwrap_or(StatusCode::TOO_MANY_REQUESTS);
            return ErrorResponse(status, "too many requests from this address").into();
        };
        let grant = match self.authenticate(&request, is_allowlisted).await {
            Ok(grant) => grant,
            Err(denial) => return *denial,
        };
        let redirect =
            self.options.redirect.as_ref().map(|(status, to)| redirect::to(*status, &self.expand(to, &request)));
        let local = || local_response(&self.found.rule.filters, self.origin, self.host, request.uri(), self.found);
        let mut response = match redirect.or_else(local) {
            Some(response) => response,
            None => self.dispatch_with_timeout(request, &grant).await.unwrap_or_else(Response::from),
        };
        grant.add_cookies(&mut response);
        if limits.concurrent.is_some() { response.map(|body| body::until_sent(body, active)) } else { response }
    }

    async fn dispatch_with_timeout(
        &self,
        request: Request<Incoming>,
        grant: &Grant,
    ) -> Result<Response<Body>, ErrorResponse> {
        match self.found.rule.request_timeout.filter(|limit| *limit > 0).map(Duration::from_millis) {
            None => self.dispatch(request, grant).await,
            Some(limit) => timeout(limit, self.dispatch(request, grant)).await.unwrap_or(Err(TIMED_OUT)),
        }
    }

    /// Selects a backend and applies its filters, which may respond themselves.
    async fn dispatch(&self, request: Request<Incoming>, grant: &Grant) -> Result<Response<Body>, ErrorResponse> {
        let backend = self.choose_backend(request.headers());
        let backend = backend.ok_or(ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "no backend is set"))?;
        if backend.service.name.is_empty() {
            return Err(ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the backend is missing or not permitted"));
        }
        let cors = CorsDecision::of(&backend.filters, &request);
        if let Some(response) = cors.as_ref().and_then(CorsDecision::preflight) {
            return Ok(response);
        }
        let response = match local_response(&backend.filters, self.origin, self.host, request.uri(), self.found) {
            Some(response) => response,
            None => self.forward(backend, request, grant).await.unwrap_or_else(Response::from),
        };
        Ok(cors.iter().fold(response, |response, cors| cors.apply(response)))
    }

    async fn forward(
        &self,
        backend: &Backend,
        mut request: Request<Incoming>,
        grant: &Grant,
    ) -> Result<Response<Body>, ErrorResponse> {
        let rule = &self.found.rule;
        let too_large = rule.body_limit.is_some_and(|limit| request.body().size_hint().lower() > limit);
        if too_large {
            return Err(exchange::TOO_LARGE);
        }
        let upgrade = upgrade::requested(&mut request);
        let (preference, own_headers) =
            (self.preference(&request), self.expand_headers(&self.options.request_headers, &request));
        let (mut head, body) = request.into_parts();
        let trailers = head.headers.get(header::TE).is_some_and(|value| value == "trailers");
        headers::strip(&mut head.headers);
        headers::set_forwarded(&mut head.headers, self.origin, &self.authority);
        headers::replace(&mut head.headers, &own_headers);
        grant.apply(&mut head.headers);
        // The server itself sends 100 Continue when the body is first read.
        head.headers.remove(header::EXPECT);
        let mut host = head
            .headers
            .get(header::HOST)
            .filter(|_| own_headers.contains_key(header::HOST))
            .unwrap_or(&self.authority)
            .clone();
        head.uri = redirect::with_prefixes(self.options, head.uri, &mut head.headers).ok_or(BAD_PATH)?;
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
        let progress = rule.object.is_ingress.then(|| body.progress.clone());
        let body = body.boxed_unsync();
        let sent = exchange::OutboundRequest {
            head,
            body,
            host,
            trailers,
            preference,
            progress,
            upgrade: upgrade.as_ref().map(|(name, _)| name.clone()),
        };
        let mut response = self.send_with_retries(backend, sent).await?;
        self.set_affinity_cookie(preference, &mut response);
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
        let response = response.map(|body| body.map_err(Into::into).boxed_unsync());
        match self.found.rule.backend_timeout.filter(|limit| *limit > 0 && self.found.rule.object.is_ingress) {
            Some(limit) => response.map(|body| body::with_read_timeout(body, Duration::from_millis(limit))),
            None => response,
        }
    }
}

const BAD_PATH: ErrorResponse = ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the rewritten path is invalid");

/// Rewrites the request head for the backend's protocol.
fn prepare_head(head: &mut Parts, host: &HeaderValue, protocol: BackendProtocol, trailers: bool) -> Option<()> {
    let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    head.extensions.clear();
    if matches!(protocol, BackendProtocol::H2c | BackendProtocol::H2) {
        head.version = Version::HTTP_2;
        head.headers.remove(header::HOST);
        if trailers {
            head.headers.insert(header::TE, HeaderValue::from_static("trailers"));
        }
        let authority = if host.is_empty() { "localhost" } else { host.to_str().ok()? };
        let scheme = if protocol == BackendProtocol::H2 { "https" } else { "http" };
        head.uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(path).build().ok()?;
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
