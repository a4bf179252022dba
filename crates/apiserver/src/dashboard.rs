//! The dashboard's files, at `/ui/`. Main function: [`answer`].
//!
//! They are no secret and get no rights: what the page shows it asks for with its viewer's credentials. So they are given to
//! anybody, as `/version` is. Compressed once in a process, when somebody first asks.

use std::{collections::HashMap, io::Write, sync::LazyLock};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use crate::{
    http::{accept, body::ReplyBody},
    request::head::Head,
    response::{compress, hash, plain, tagged},
};

/// What the page may do: run and show what is in this table, and speak with this server. No text becomes a part of it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// Sent with every file beside [`POLICY`].
const HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_bytes!(concat!("../ui/", $name)))),*] };
}

/// Every file of the folder `ui`; `index.html` names the scripts, so that a browser asks for all at once.
const FILES: &[(&str, &[u8])] = files![
    "actions.js",
    "ansi.js",
    "api.js",
    "boot.js",
    "chart.js",
    "create.js",
    "dialog.js",
    "diff.js",
    "dom.js",
    "drain.js",
    "edit.js",
    "events.js",
    "format.js",
    "frame.js",
    "grid.js",
    "icon.svg",
    "index.html",
    "kinds.js",
    "lists.js",
    "live.js",
    "logs.js",
    "main.js",
    "metrics.js",
    "object.js",
    "overview.js",
    "palette.js",
    "parts.js",
    "pod.js",
    "revisions.js",
    "screen.js",
    "sign_in.js",
    "style.css",
    "table.js",
    "terminal.js",
    "workloads.js",
    "yaml.js",
];

struct File {
    media: &'static str,
    plain: &'static [u8],
    zipped: Bytes,
    etag: String,
}

static READY: LazyLock<HashMap<&str, File>> =
    LazyLock::new(|| FILES.iter().map(|(name, bytes)| (*name, File::of(name, bytes))).collect());

impl File {
    fn of(name: &str, plain: &'static [u8]) -> Self {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(plain).expect("writing into memory does not fail");
        let zipped = encoder.finish().expect("writing into memory does not fail").into();
        Self { media: media(name), plain, zipped, etag: hash(plain)[..16].to_owned() }
    }

    fn answer(&self, head: &Head) -> Response<ReplyBody> {
        let response = match compress::wanted(head) {
            true => compress::told(tagged(head, self.media, self.zipped.clone(), &self.etag)),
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

/// Answers a browser that wants the dashboard; `None` where something else is asked for. `/` leads there only who reads HTML
/// first: tools get the paths of the API.
pub(crate) fn answer(head: &Head) -> Option<Response<ReplyBody>> {
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return None;
    }
    match head.path.strip_prefix("/ui") {
        Some("") => Some(moved(StatusCode::MOVED_PERMANENTLY)),
        Some("/") => READY.get("index.html").map(|file| file.answer(head)),
        Some(path) => {
            let file = READY.get(path.strip_prefix('/')?);
            Some(file.map_or_else(
                || plain(404, "text/plain", ReplyBody::from(b"no such file\n".to_vec())),
                |file| file.answer(head),
            ))
        }
        None => (head.path == "/" && wants_pages(&head.headers)).then(|| moved(StatusCode::FOUND)),
    }
}

fn wants_pages(headers: &HeaderMap) -> bool {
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

    /// Bytes that a browser loads, compressed.
    const SIZE_MAX: usize = 200 << 10;

    fn ask(method: &str, path: &str, headers: &[(&str, &str)]) -> Option<Response<ReplyBody>> {
        let request = http::Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        answer(&Head::of(request.body(()).unwrap().into_parts().0))
    }

    #[test]
    fn every_file_is_served_and_every_script_is_named() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/ui");
        let page = std::str::from_utf8(READY["index.html"].plain).unwrap();
        for entry in std::fs::read_dir(folder).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            assert!(READY.contains_key(name.as_str()), "{name} is in no row of FILES");
            assert!(
                !name.ends_with(".js") || page.contains(&format!("=\"{name}\"")),
                "index.html does not name {name}"
            );
        }
        let size: usize = READY.values().map(|file| file.zipped.len()).sum();
        assert!(size < SIZE_MAX, "{size} bytes");
    }

    #[test]
    fn browsers_are_led_to_the_page_and_tools_are_not() {
        let check = |method, path, headers: &[_], expect: Option<u16>| {
            let code = ask(method, path, headers).map(|response| response.status().as_u16());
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
    fn a_file_has_its_policy_and_is_not_sent_twice() {
        let first = ask("GET", "/ui/", &[("accept-encoding", "gzip, br")]).unwrap();
        assert_eq!(first.headers()["content-encoding"], "gzip");
        assert_eq!(first.headers()["content-security-policy"], POLICY);
        assert!(!POLICY.contains("unsafe"));
        let etag = first.headers()["etag"].to_str().unwrap().to_owned();
        assert_eq!(ask("GET", "/ui/", &[("if-none-match", &etag)]).unwrap().status(), 304);
    }
}
