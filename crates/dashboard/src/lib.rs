//! The dashboard: the static files in `ui/`, and the function that serves them at `/ui/`.
//!
//! The files are public, like `/version`. They contain no secrets and have no permissions of their own: the page calls
//! the API with its viewer's credentials.
//!
//! The node passes [`handle`] to its API server. Neither crate depends on the other, so a change to a page does not
//! rebuild the API server.

mod files;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};

use crate::files::File;

/// The content security policy: load only these files, connect only to this server, and never turn strings into markup
/// or scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

/// The security headers sent with every file.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// Maximum number of `Accept` entries to parse.
const ACCEPT_ENTRIES_MAX: usize = 32;

/// Serves a dashboard request, or returns `None` for any other request. `path` is decoded and has no query.
///
/// `/` redirects only clients that prefer HTML, so tools still get the list of API paths.
#[must_use]
pub fn handle(method: &Method, path: &str, headers: &HeaderMap) -> Option<Response<Bytes>> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return None;
    }

    let name = match path {
        "/" => return is_browser(headers).then(|| redirect(StatusCode::FOUND)),
        "/ui" => return Some(redirect(StatusCode::MOVED_PERMANENTLY)),
        "/ui/" => "index.html",
        _ => path.strip_prefix("/ui/")?,
    };

    Some(match File::named(name) {
        Some(file) => serve(file, headers),
        None => respond(StatusCode::NOT_FOUND, "text/plain", Bytes::from_static(b"no such file\n")),
    })
}

fn serve(file: &File, request: &HeaderMap) -> Response<Bytes> {
    let is_cached = entries(request, header::IF_NONE_MATCH).any(|etag| etag == file.etag);
    let accepts_gzip = entries(request, header::ACCEPT_ENCODING).any(|entry| without_parameters(entry) == "gzip");

    let mut response = if is_cached {
        respond(StatusCode::NOT_MODIFIED, file.media_type, Bytes::new())
    } else if accepts_gzip {
        respond(StatusCode::OK, file.media_type, file.gzipped.clone())
    } else {
        respond(StatusCode::OK, file.media_type, Bytes::from_static(file.plain))
    };

    let headers = response.headers_mut();
    headers.insert(header::ETAG, HeaderValue::from_bytes(file.etag.as_bytes()).expect("an entity tag is ASCII"));
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    if accepts_gzip {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }

    response
}

fn redirect(status: StatusCode) -> Response<Bytes> {
    let mut response = respond(status, "text/plain", Bytes::new());
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/ui/"));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept, Authorization"));
    response
}

fn respond(status: StatusCode, media_type: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    // The names stay the same in a new release, so browsers must revalidate their copies.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Returns whether the client sends no token and prefers HTML to every other media type.
fn is_browser(headers: &HeaderMap) -> bool {
    if headers.contains_key(header::AUTHORIZATION) {
        return false;
    }

    // Among entries of equal quality, the most specific one wins, and then the first.
    let wildcards = |entry: &str| without_parameters(entry).matches('*').count();
    let preferred = entries(headers, header::ACCEPT)
        .take(ACCEPT_ENTRIES_MAX)
        .filter(|entry| !entry.is_empty() && quality(entry) > 0.0)
        .min_by(|a, b| quality(b).total_cmp(&quality(a)).then(wildcards(a).cmp(&wildcards(b))));
    preferred.is_some_and(|entry| without_parameters(entry).eq_ignore_ascii_case("text/html"))
}

/// Splits a comma-separated header.
fn entries(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let list = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    list.split(',').map(str::trim)
}

fn without_parameters(entry: &str) -> &str {
    entry.split(';').next().unwrap_or_default().trim()
}

fn quality(entry: &str) -> f32 {
    let given = entry.split(';').find_map(|parameter| parameter.trim().strip_prefix("q="));
    given.map_or(1.0, |quality| quality.parse().unwrap_or(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_request(method: &str, path: &str, headers: &[(&str, &str)]) -> Option<Response<Bytes>> {
        let request = http::Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(()).unwrap();
        handle(request.method(), path, request.headers())
    }

    #[test]
    fn redirects_browsers_but_not_tools() {
        let check = |method, path, headers: &[_], expect: Option<u16>| {
            let code = send_request(method, path, headers).map(|response| response.status().as_u16());
            assert_eq!(code, expect, "{method} {path} {headers:?}");
        };

        let browser = ("accept", "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8");
        check("GET", "/", &[browser], Some(302));
        check("GET", "/", &[browser, ("authorization", "Bearer a")], None);
        check("GET", "/", &[("accept", "*/*")], None);
        check("GET", "/", &[("accept", "application/json, */*")], None);
        check("GET", "/", &[("accept", "*/*, text/html")], Some(302));
        check("GET", "/", &[("accept", "text/html;q=0.5, application/json")], None);
        check("GET", "/", &[("accept", "text/html;q=0")], None);
        check("GET", "/", &[], None);
        check("GET", "/ui", &[], Some(301));
        check("GET", "/ui/", &[], Some(200));
        check("HEAD", "/ui/main.js", &[], Some(200));
        check("GET", "/ui/../version", &[], Some(404));
        check("GET", "/ui/none.js", &[], Some(404));
        check("GET", "/uix", &[], None);
        check("POST", "/ui/", &[], None);
        check("GET", "/version", &[browser], None);
    }

    #[test]
    fn files_have_policy_and_etag() {
        let first = send_request("GET", "/ui/", &[("accept-encoding", "gzip, br")]).unwrap();
        assert_eq!(first.headers()["content-encoding"], "gzip");
        assert_eq!(first.headers()["content-security-policy"], POLICY);
        assert!(!POLICY.contains("unsafe"));

        let etag = first.headers()["etag"].to_str().unwrap().to_owned();
        assert_eq!(send_request("GET", "/ui/", &[("if-none-match", &etag)]).unwrap().status(), 304);
    }
}
