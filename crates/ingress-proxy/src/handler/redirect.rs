//! Builds redirects and rewrites paths. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#httprequestredirectfilter>.

use http::header::{self, HeaderValue};
use http::uri::PathAndQuery;
use http::{HeaderMap, Response, StatusCode, Uri};
use ingress_routes::RouteMatch;
use ingress_routes::options::Options;
use ingress_routes::path::{canonical, encode};
use ingress_routes::source::{PathChange, Redirect};

use crate::body::{Body, empty};
use crate::forwarded::Origin;

/// Redirects to the same URL over HTTPS. Status 308 preserves the method.
pub(super) fn to_https(host: &str, uri: &Uri) -> Response<Body> {
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    redirect_to(StatusCode::PERMANENT_REDIRECT, &format!("https://{}{path}", written(host)))
}

/// Builds the redirect that a filter specifies.
pub(super) fn from_filter(to: &Redirect, origin: Origin, host: &str, uri: &Uri, found: &RouteMatch) -> Response<Body> {
    let scheme = to.scheme.as_deref().unwrap_or(origin.scheme());
    let usual = if scheme == "https" { 443 } else { 80 };
    // Without an explicit port, a new scheme uses its default port. Otherwise the client's port is kept.
    let port = to.port.unwrap_or(if to.scheme.is_some() { usual } else { origin.port });
    let port = if port == usual { String::new() } else { format!(":{port}") };
    let changed = to.path.as_ref().and_then(|change| changed(change, uri, found));
    let path = changed.as_ref().unwrap_or(uri).path_and_query().map_or("/", PathAndQuery::as_str);
    let host = to.host.as_deref().unwrap_or(host);
    let status = StatusCode::from_u16(to.status).unwrap_or(StatusCode::FOUND);
    redirect_to(status, &format!("{scheme}://{}{port}{path}", written(host)))
}

/// Redirects to a URL.
pub(super) fn to(status: u16, location: &str) -> Response<Body> {
    redirect_to(StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND), location)
}

/// Removes and adds the path prefixes that `options` name, and reports a removed one in `X-Forwarded-Prefix`.
pub(super) fn with_prefixes(options: &Options, uri: Uri, headers: &mut HeaderMap) -> Option<Uri> {
    if options.strip_prefixes.is_empty() && options.add_prefix.is_empty() {
        return Some(uri);
    }
    // A path with dot segments could otherwise climb out of the added prefix.
    let normal = canonical(uri.path());
    let is_literal = !ingress_routes::path::decode(uri.path()).split('/').any(|segment| segment == "..");
    let path = if is_literal { uri.path().to_owned() } else { encode(&normal) };
    let stripped = options.strip_prefixes.iter().find_map(|prefix| Some((prefix, path.strip_prefix(prefix.as_str())?)));
    if let Some((prefix, _)) = stripped {
        headers.insert("x-forwarded-prefix", prefix.try_into().ok()?);
    }
    let rest = stripped.map_or(&*path, |(_, rest)| rest);
    // Removing `/app` from `/app../x` leaves a dot segment.
    let rest = Some(rest.strip_prefix('/').unwrap_or(rest))
        .filter(|rest| ingress_routes::path::decode(rest).split('/').next() != Some(".."))?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{}/{rest}{query}", options.add_prefix.trim_end_matches('/')).parse().ok()
}

/// Adds brackets to an IPv6 address.
fn written(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn redirect_to(status: StatusCode, location: &str) -> Response<Body> {
    let mut response = Response::new(empty());
    *response.status_mut() = status;
    if let Ok(location) = HeaderValue::from_str(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Applies a path change to a URI. Returns `None` if the result is invalid.
pub(super) fn changed(change: &PathChange, uri: &Uri, found: &RouteMatch) -> Option<Uri> {
    let (path, more) = match change {
        PathChange::Full(path) => (path.clone(), None),
        PathChange::Prefix(prefix) => (format!("{}{}", prefix.trim_end_matches('/'), encode(&found.rest)), None),
        PathChange::Captures(target) => {
            let text = expand_captures(target, &found.captures);
            match text.split_once('?') {
                Some((path, query)) => (encode(path), Some(query.to_owned())),
                None => (encode(&text), None),
            }
        }
    };
    let query: Vec<&str> = more.as_deref().into_iter().chain(uri.query()).filter(|query| !query.is_empty()).collect();
    let slash = if path.starts_with('/') { "" } else { "/" };
    let mark = if query.is_empty() { "" } else { "?" };
    format!("{slash}{path}{mark}{}", query.join("&")).parse().ok()
}

/// Expands `$1` and so on. A missing capture expands to nothing.
fn expand_captures(target: &str, captures: &[String]) -> String {
    let (mut text, mut rest) = (String::new(), target);
    while let Some((before, after)) = rest.split_once('$') {
        text.push_str(before);
        let number = after.chars().next().and_then(|digit| digit.to_digit(10));
        match number {
            Some(number) => {
                text.push_str(captures.get(number as usize).map_or("", String::as_str));
                rest = &after[1..];
            }
            None => {
                text.push('$');
                rest = after;
            }
        }
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_changes_preserve_query() {
        let check = |change: PathChange, expect: &str| {
            let captures = ["/app/a b", "/", "a b"].map(str::to_owned).to_vec();
            let found = RouteMatch { rest: "/a b".into(), captures, ..RouteMatch::default() };
            let uri = changed(&change, &"/app/a%20b?x=1".parse().unwrap(), &found).unwrap();
            assert_eq!(uri.to_string(), expect);
        };
        check(PathChange::Full("/new".into()), "/new?x=1");
        check(PathChange::Prefix("/v2/".into()), "/v2/a%20b?x=1");
        check(PathChange::Prefix("/".into()), "/a%20b?x=1");
        check(PathChange::Captures("/$2".into()), "/a%20b?x=1");
        check(PathChange::Captures("/p$3?y=$9$".into()), "/p?y=$&x=1");
    }
}
