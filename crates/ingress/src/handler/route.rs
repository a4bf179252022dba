//! Validates and normalizes a request, and finds its rule.

use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use ingress_core::source::{Dialect, EntryPoints};
use ingress_core::{InvalidTarget, RouteMatch, RouteRequest, Table, Target};

use super::{Client, ErrorResponse, HTTPS};
use crate::forwarded::Origin;

const NOT_FOUND: ErrorResponse = ErrorResponse(StatusCode::NOT_FOUND, "no route matches this host and path");
const NOT_ALLOWED: ErrorResponse = ErrorResponse(StatusCode::METHOD_NOT_ALLOWED, "this method is not supported");
pub(super) const MISDIRECTED: ErrorResponse =
    ErrorResponse(StatusCode::MISDIRECTED_REQUEST, "this host must be requested on another connection");

impl From<InvalidTarget> for ErrorResponse {
    fn from(error: InvalidTarget) -> Self {
        Self(StatusCode::BAD_REQUEST, error.message())
    }
}

/// Puts a request's URI and Host header into normal form, and returns that form.
pub(super) fn normalize<B>(request: &mut Request<B>) -> Result<Target, ErrorResponse> {
    if request.method() == Method::CONNECT {
        return Err(NOT_ALLOWED);
    }

    let target = Target::of(request)?;
    target.apply(request);
    Ok(target)
}

/// Returns the rule for a normalized request.
pub(super) fn find<B>(
    tables: &Table,
    client: &Client,
    origin: Origin,
    target: &Target,
    request: &Request<B>,
) -> Result<RouteMatch, ErrorResponse> {
    let table = client.table_for_host(tables, target.host()).ok_or(NOT_FOUND)?;
    let other_name = client.server_name.as_deref().filter(|name| *name != target.host());

    // A connection may be older than its listener's protocol.
    let is_stale = client.gateway.is_some() && table.is_secure(client.port) != client.secure;
    if is_stale || other_name.is_some_and(|name| table.is_misdirected(client.port, name, target.host())) {
        return Err(MISDIRECTED);
    }

    let find_on =
        |port| table.find(&RouteRequest { port, target, method: request.method(), headers: request.headers() });
    let mut matched = find_on(client.port).ok_or(NOT_FOUND)?;

    // A trusted proxy that ends TLS sends HTTPS requests to port 80. The Ingress there would skip its redirect, and
    // serve what its counterpart on port 443 protects.
    if origin.secure
        && matched.rule.object.routing.is_some_and(|routing| routing.entry_points == EntryPoints::Http)
        && !matched.rule.is_blocked()
        && let Some(mut counterpart) = find_on(HTTPS).filter(|counterpart| counterpart.rule.is_restricted())
    {
        counterpart.guards.extend(matched.guards.into_iter().chain([matched.rule]).filter(|rule| rule.is_restricted()));
        matched = counterpart;
    }

    // The client chose its certificate for the name in the handshake.
    if other_name.is_some() && matched.client_ca().is_some() {
        return Err(MISDIRECTED);
    }

    match matched.rule.object.routing.map(|routing| routing.dialect) {
        // RFC 9113 allows this, and the two hosts are equal, so only nginx's own class follows nginx here.
        Some(Dialect::Nginx) if target.repeats_host() => return Err(InvalidTarget::HostCount.into()),
        Some(Dialect::Nginx | Dialect::Mesh) => check_as_nginx(request)?,
        Some(Dialect::Traefik) | None => {}
    }
    Ok(matched)
}

/// Rejects the requests that an application behind nginx never has to expect.
fn check_as_nginx<B>(request: &Request<B>) -> Result<(), ErrorResponse> {
    // The response would echo the headers that authentication adds.
    if request.method() == Method::TRACE {
        return Err(NOT_ALLOWED);
    }

    // An authentication server and a backend could disagree on whether `delete` is `DELETE`.
    if !request.method().as_str().bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'-' | b'_')) {
        return Err(ErrorResponse(StatusCode::BAD_REQUEST, "the method must be in upper case"));
    }

    // They could also read different users.
    if request.headers().get_all(AUTHORIZATION).iter().nth(1).is_some() {
        return Err(ErrorResponse(StatusCode::BAD_REQUEST, "the request has several Authorization headers"));
    }
    Ok(())
}
