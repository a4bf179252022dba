//! Serves the dashboard's files at `/ui/`.
//!
//! The files are public, like `/version`. They contain no secrets and have no permissions of their own: the page calls
//! the API with its viewer's credentials. They are compressed once, on the first request.

pub(crate) mod sign_in;

use std::collections::HashMap;
use std::io::Write;
use std::sync::LazyLock;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use crate::http::accept;
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::response::{compress, hash, plain, tagged};

/// The content security policy: load only these files, connect only to this server, and never turn strings into markup
/// or scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The security headers sent with every file.
const HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_bytes!(concat!("../../dashboard/ui/", $name)))),*] };
}

/// Every file in the `ui` directory. `index.html` lists all scripts, so that the browser requests them in parallel.
const FILES: &[(&str, &[u8])] = files![
    "actions.js",
    "ansi.js",
    "api.js",
    "applications.js",
    "boot.js",
    "certificate.js",
    "chart.js",
    "claim.js",
    "create.js",
    "cron_job.js",
    "dialog.js",
    "diff.js",
    "dom.js",
    "drain.js",
    "edit.js",
    "events.js",
    "format.js",
    "frame.js",
    "grid.js",
    "history.js",
    "icon.svg",
    "index.html",
    "ingress.js",
    "kinds.js",
    "lists.js",
    "live.js",
    "logs.js",
    "main.js",
    "metrics.js",
    "morph.js",
    "network.js",
    "network_cards.js",
    "network_map.js",
    "network_model.js",
    "network_moves.js",
    "network_paths.js",
    "network_policy.js",
    "object.js",
    "oidc.js",
    "overview.js",
    "palette.js",
    "parts.js",
    "pod.js",
    "polled.js",
    "revisions.js",
    "screen.js",
    "secrets.js",
    "sections.js",
    "sign_in.js",
    "style.css",
    "table.js",
    "terminal.js",
    "timeline.js",
    "volumes.js",
    "workloads.js",
    "yaml.js",
];

struct File {
    media: &'static str,
    plain: &'static [u8],
    zipped: Bytes,
    etag: String,
}

static COMPRESSED_FILES: LazyLock<HashMap<&str, File>> =
    LazyLock::new(|| FILES.iter().map(|(name, bytes)| (*name, File::of(name, bytes))).collect());

impl File {
    fn of(name: &str, plain: &'static [u8]) -> Self {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(plain).expect("writing into memory does not fail");
        let zipped = encoder.finish().expect("writing into memory does not fail").into();
        Self { media: media(name), plain, zipped, etag: hash(plain)[..16].to_owned() }
    }

    fn respond(&self, head: &Head) -> Response<ReplyBody> {
        let response = match compress::accepts_gzip(head) {
            true => compress::with_gzip_headers(tagged(head, self.media, self.zipped.clone(), &self.etag)),
            false => tagged(head, self.media, Bytes::from_static(self.plain), &self.etag),
        };
        with_headers(response)
    }
}

fn media(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

/// Serves a dashboard request, or returns `None` for any other request. `/` redirects only clients that prefer HTML, so
/// tools still get the list of API paths.
pub(crate) fn handle(head: &Head) -> Option<Response<ReplyBody>> {
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return None;
    }
    match head.path.strip_prefix("/ui") {
        Some("") => Some(moved(StatusCode::MOVED_PERMANENTLY)),
        Some("/") => COMPRESSED_FILES.get("index.html").map(|file| file.respond(head)),
        Some(path) => {
            let file = COMPRESSED_FILES.get(path.strip_prefix('/')?);
            Some(file.map_or_else(
                || plain(404, "text/plain", ReplyBody::from(b"no such file\n".to_vec())),
                |file| file.respond(head),
            ))
        }
        None => (head.path == "/" && prefers_html(&head.headers)).then(|| moved(StatusCode::FOUND)),
    }
}

fn prefers_html(headers: &HeaderMap) -> bool {
    let header = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    !headers.contains_key(header::AUTHORIZATION)
        && accept::ranges(header).first().is_some_and(|range| range.media == "text/html")
}

fn moved(code: StatusCode) -> Response<ReplyBody> {
    let mut response = plain(code.as_u16(), "text/plain", ReplyBody::from(Vec::new()));
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/ui/"));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept, Authorization"));
    response
}

fn with_headers(mut response: Response<ReplyBody>) -> Response<ReplyBody> {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Limit on the compressed size of all files.
    const SIZE_MAX: usize = 200 << 10;

    fn send_request(method: &str, path: &str, headers: &[(&str, &str)]) -> Option<Response<ReplyBody>> {
        let request = http::Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        handle(&Head::of(request.body(()).unwrap().into_parts().0))
    }

    #[test]
    fn serves_every_file_and_lists_every_script() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../dashboard/ui");
        let page = std::str::from_utf8(COMPRESSED_FILES["index.html"].plain).unwrap();
        for entry in std::fs::read_dir(dir).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            assert!(COMPRESSED_FILES.contains_key(name.as_str()), "{name} is missing from FILES");
            assert!(
                !name.ends_with(".js") || page.contains(&format!("=\"{name}\"")),
                "index.html does not name {name}"
            );
        }
        let size: usize = COMPRESSED_FILES.values().map(|file| file.zipped.len()).sum();
        assert!(size < SIZE_MAX, "{size} bytes");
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
