//! Builds redirects and rewrites paths. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#httprequestredirectfilter>.

use http::header::{self, HeaderValue};
use http::uri::PathAndQuery;
use http::{Response, StatusCode, Uri};
use ingress_core::path::{encode, encode_for_query, rewritten};
use ingress_core::source::{Filter, PathChange, Redirect, Rewrite, RuleKind};
use ingress_core::{InvalidTarget, RouteMatch};

use super::ErrorResponse;
use crate::body::{Body, empty};
use crate::forwarded::{Origin, default_port};

/// Redirects to the same URL over HTTPS. Status 308 preserves the method.
pub(super) fn to_https(host: &str, uri: &Uri) -> Response<Body> {
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    redirect_to(StatusCode::PERMANENT_REDIRECT, &format!("https://{}{path}", bracketed(host)))
}

/// Builds the redirect that a filter specifies.
pub(super) fn from_filter(
    to: &Redirect,
    origin: Origin,
    host: &str,
    uri: &Uri,
    matched: &RouteMatch,
) -> Response<Body> {
    let scheme = to.scheme.as_deref().unwrap_or(origin.scheme());
    let usual = default_port(scheme);
    // Without an explicit port, a new scheme uses its default port. Otherwise the client's port is kept.
    let port = to.port.unwrap_or(if to.scheme.is_some() { usual } else { origin.port });
    let port = if port == usual { String::new() } else { format!(":{port}") };

    let path = match &to.path {
        None => uri.path_and_query().map_or("/", PathAndQuery::as_str).to_owned(),
        Some(change) => match changed(change, uri, matched) {
            Some(uri) => uri.to_string(),
            None => return ErrorResponse::from(InvalidTarget::DotSegment).into(),
        },
    };

    let host = to.host.as_deref().unwrap_or(host);
    let status = StatusCode::from_u16(to.status).unwrap_or(StatusCode::FOUND);
    redirect_to(status, &format!("{scheme}://{}{port}{path}", bracketed(host)))
}

/// Builds the redirect of `app-root`, if that is the rule. Its path is used as written, because it often has a fragment.
pub(super) fn to_app_root(matched: &RouteMatch, origin: Origin, authority: &HeaderValue) -> Option<Response<Body>> {
    if matched.rule.declared?.kind != RuleKind::AppRoot {
        return None;
    }

    let [Filter::Redirect(Redirect { path: Some(PathChange::Full(root)), status, .. })] = &matched.rule.filters[..]
    else {
        return None;
    };
    Some(to(*status, &format!("{}://{}{root}", origin.scheme(), authority.to_str().ok()?)))
}

/// Builds the redirect that nginx sends if the target of a rewrite is a URL.
pub(super) fn from_rewrite(rewrite: &Rewrite, uri: &Uri, matched: &RouteMatch) -> Option<Response<Body>> {
    let Some(PathChange::Captures(target)) = &rewrite.path else { return None };
    if !target.starts_with("http://") && !target.starts_with("https://") {
        return None;
    }

    let (url, query) = split_target(target, uri, &matched.captures);
    let mut location = expand(url, &matched.captures, str::to_owned, encode);
    location.extend(query.map(|query| format!("?{query}")));
    Some(redirect_to(StatusCode::FOUND, &location))
}

/// Redirects to a URL.
pub(super) fn to(status: u16, location: &str) -> Response<Body> {
    redirect_to(StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND), location)
}

/// Adds brackets to an IPv6 address.
fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn redirect_to(status: StatusCode, location: &str) -> Response<Body> {
    let mut response = Response::new(empty());
    *response.status_mut() = status;
    if let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Applies a path change to a URI. Returns `None` if the result is invalid or has a dot segment.
pub(super) fn changed(change: &PathChange, uri: &Uri, matched: &RouteMatch) -> Option<Uri> {
    let result = match change {
        PathChange::Full(target) => {
            let (path, query) = split_target(target, uri, &[]);
            rewritten(path, query.as_deref())
        }
        PathChange::Prefix(prefix) => {
            rewritten(&format!("{}{}", prefix.trim_end_matches('/'), encode(&matched.rest)), uri.query())
        }
        PathChange::Captures(target) => {
            let (path, query) = split_target(target, uri, &matched.captures);
            rewritten(&expand(path, &matched.captures, encode, encode), query.as_deref())
        }
    };
    result.ok()
}

/// Returns the unexpanded path of a rewrite's target, and the whole new query.
///
/// The target is split before captures are filled in. A captured `%3F` would otherwise cut the path short.
fn split_target<'a>(target: &'a str, uri: &Uri, captures: &[Vec<u8>]) -> (&'a str, Option<String>) {
    // In nginx, a final question mark drops the client's query.
    let sent = if target.ends_with('?') { "" } else { uri.query().unwrap_or_default() };
    let target = target.strip_suffix('?').unwrap_or(target);
    let (path, added) = target.split_once('?').unwrap_or((target, ""));

    let mut query = expand(added, captures, str::to_owned, encode_for_query);
    if !query.is_empty() && !sent.is_empty() {
        query.push('&');
    }
    query.push_str(sent);
    (path, Some(query).filter(|query| !query.is_empty()))
}

/// Expands `$1` and so on. A missing capture expands to nothing.
fn expand(
    template: &str,
    captures: &[Vec<u8>],
    encode_text: fn(&str) -> String,
    encode_capture: fn(&[u8]) -> String,
) -> String {
    let mut parts = template.split('$');
    let mut expanded = encode_text(parts.next().unwrap_or_default());
    for part in parts {
        match part.bytes().next() {
            Some(digit @ b'0'..=b'9') => {
                expanded.extend(captures.get(usize::from(digit - b'0')).map(|capture| encode_capture(capture)));
                expanded.push_str(&encode_text(&part[1..]));
            }
            _ => expanded.extend(["$", &encode_text(part)]),
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matched(text: &[u8]) -> RouteMatch {
        RouteMatch { rest: text.to_vec(), captures: vec![Vec::new(), text.to_vec()], ..RouteMatch::default() }
    }

    #[test]
    fn the_matched_text_cannot_change_the_structure_of_a_rewritten_uri() {
        let captures = |target: &str| PathChange::Captures(target.into());
        for (change, text, expect) in [
            (PathChange::Full("/new".into()), &b""[..], Some("/new?x=1")),
            (PathChange::Prefix("/v2/".into()), b"/a b", Some("/v2/a%20b?x=1")),
            (PathChange::Prefix("/".into()), b"", Some("/?x=1")),
            (captures("/p$3?y=$9$"), b"", Some("/p?y=$&x=1")),
            (captures("/$1?"), b"/a", Some("/a")),
            (captures("/$1"), b"admin?#", Some("/admin%3F%23?x=1")),
            (captures("/$1"), b"%61\xff", Some("/%2561%FF?x=1")),
            (captures("/p?page=$1"), b"a/b&admin=1", Some("/p?page=a/b%26admin=1&x=1")),
            (captures("/public/$1"), b"../admin", None),
        ] {
            let uri = changed(&change, &Uri::from_static("/app?x=1"), &matched(text));
            assert_eq!(uri.map(|uri| uri.to_string()).as_deref(), expect, "{change:?}");
        }
    }

    #[test]
    fn a_rewrite_to_a_url_redirects() {
        let rewrite = Rewrite { host: None, path: Some(PathChange::Captures("https://b.test/$1".into())) };
        let response = from_rewrite(&rewrite, &Uri::from_static("/app?x=1"), &matched(b"a b")).unwrap();
        assert_eq!(response.headers()[header::LOCATION], "https://b.test/a%20b?x=1");
    }
}
