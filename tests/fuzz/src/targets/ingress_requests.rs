//! The host and path of a request to the ingress, which are parsed before any access check.

use ingress_core::{Target as RequestTarget, TargetEscaper, path};

use super::{text, texts};
use crate::Target;

/// Maximum length of a DNS name.
const HOST_BYTES: usize = 253;

/// A client's byte stream, in which request targets are escaped.
pub(super) const STREAM: Target = Target {
    name: "ingress request stream",
    run: |bytes| {
        let escape = |stream: &[u8], read_size: usize| -> Vec<u8> {
            let mut escaper = TargetEscaper::default();
            stream.chunks(read_size).flat_map(|read| escaper.feed(read).unwrap_or_else(|| read.to_vec())).collect()
        };

        let escaped = escape(bytes, usize::MAX);
        assert_eq!(escape(bytes, 7), escaped, "the size of reads makes no difference");
        assert_eq!(escape(&escaped, usize::MAX), escaped, "the framing stays intact");
    },
    seeds: || {
        vec![
            b"PUT /<?\" HTTP/1.1\r\ncontent-length: 1\r\n\r\n<PUT / HTTP/1.1\ntransfer-encoding: chunked\n\n1\r\n<\r\n"
                .to_vec(),
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x0a\x01\x05\0\0\0\x01\x82\x41\x01a\x04\x84\x63\xfc\xfe\x7f".to_vec(),
        ]
    },
};

/// A Host header.
pub(super) const HOST: Target = Target {
    name: "ingress request host",
    run: |bytes| {
        let Ok(target) = RequestTarget::new(&text(bytes), "/") else { return };
        assert_is_normal(&target);

        let host = target.host();
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b':');
        assert!(host.bytes().all(is_allowed) && !host.ends_with('.'), "a host has one spelling");
        assert!(host.len() <= HOST_BYTES, "the search for wildcards is bounded");
    },
    seeds: || texts(&["WWW.a_b.Test.:8080", "[2001:DB8::1]:443", "192.0.2.1:", "ann@a..test"]),
};

/// A path and query.
pub(super) const PATH: Target = Target {
    name: "ingress request path",
    run: |bytes| {
        let sent = text(bytes);
        let Ok(target) = RequestTarget::new("a.test", &sent) else { return };
        assert_is_normal(&target);
        assert_has_no_parent_segment(target.path());

        let sent_path = sent.split(['?', '#']).next().unwrap_or_default();
        assert_eq!(target.decoded_path(), path::decoded(sent_path), "normalizing does not change the resource");
    },
    seeds: || texts(&["/a//./b/%2e%2E/%61dmin/?x=/../#y", "/a%2Fb/%252e/%FF\\c;d", "/fit/https://a.test/../..;/"]),
};

/// The part of a decoded path that a regular expression captured for a rewrite.
pub(super) const REWRITE: Target = Target {
    name: "ingress rewritten path",
    run: |captured| {
        let Ok(uri) = path::rewritten(&format!("/public/{}", path::encode(captured)), None) else { return };

        assert!(uri.path().starts_with("/public/"), "a capture stays below its prefix");
        assert_eq!(uri.query(), None, "a capture cannot start a query");
        assert_has_no_parent_segment(uri.path());
    },
    seeds: || texts(&["admin?x#y", "../admin", "a/%2e%2e/..\\b\r\n"]),
};

fn assert_is_normal(target: &RequestTarget) {
    let again = RequestTarget::new(&text(target.authority().as_bytes()), target.path_and_query().as_str());
    assert_eq!(again.as_ref(), Ok(target), "a second proxy reads the same target");
}

/// Reads a path like the most lenient backend, which also splits at backslashes and drops parameters.
fn assert_has_no_parent_segment(forwarded: &str) {
    for segment in path::decode(forwarded).split(['/', '\\']) {
        assert_ne!(segment.split(';').next(), Some(".."), "a backend cannot leave the matched path");
    }
}
