//! Pretty-prints JSON for browsers, `curl` and requests with `?pretty=true`.
//!
//! The encoded bytes are indented as they stream, so nothing is parsed and other clients pay no cost.

use bytes::Bytes;
use futures::StreamExt;
use http::{Response, header};

use crate::http::body::ReplyBody;
use crate::request::head::Head;

/// `User-Agent` prefixes of clients whose output people read.
const INTERACTIVE_AGENTS: &[&str] = &["curl", "Wget", "Mozilla/5.0"];

/// Indents a JSON response if the client wants it. Watch events stay on one line each.
pub(crate) fn maybe(head: &Head, response: Response<ReplyBody>) -> Response<ReplyBody> {
    if wants_pretty(head) && !head.query.flag("watch") { always(response) } else { response }
}

fn wants_pretty(head: &Head) -> bool {
    if let Some(word) = head.query.get("pretty") {
        // The values that Go parses as true.
        return matches!(word, "1" | "t" | "T" | "true" | "TRUE" | "True");
    }
    let agent = head.text(header::USER_AGENT).unwrap_or_default();
    INTERACTIVE_AGENTS.iter().any(|name| agent.starts_with(name))
        || head.text(header::ACCEPT).is_some_and(|accept| accept.contains(";pretty=1"))
}

/// Indents a JSON response unconditionally.
pub(crate) fn always(response: Response<ReplyBody>) -> Response<ReplyBody> {
    let media = response.headers().get(header::CONTENT_TYPE);
    if media.is_none_or(|media| !media.as_bytes().starts_with(b"application/json")) {
        return response;
    }

    response.map(|body| match body {
        ReplyBody::Full(bytes) => ReplyBody::Full(Indent::default().indent_chunk(&bytes)),
        ReplyBody::Stream(chunks) => {
            let mut indent = Indent::default();
            ReplyBody::Stream(chunks.map(move |chunk| indent.indent_chunk(&chunk)).boxed())
        }
        relayed @ ReplyBody::Relayed(_) => relayed,
    })
}

/// The state of the streaming indenter.
#[derive(Default)]
struct Indent {
    depth: usize,
    /// Set after `{` or `[`, until it is known whether the container is empty.
    opened: bool,
    within_string: bool,
    escaped: bool,
}

impl Indent {
    fn indent_chunk(&mut self, json: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(json.len() * 2);
        json.iter().for_each(|byte| self.push_byte(*byte, &mut out));
        out.into()
    }

    /// Writes one byte of JSON with the whitespace that belongs around it. Existing whitespace outside strings is
    /// dropped.
    fn push_byte(&mut self, byte: u8, out: &mut Vec<u8>) {
        if self.within_string {
            out.push(byte);
            self.within_string = self.escaped || byte != b'"';
            self.escaped = !self.escaped && byte == b'\\';
            return;
        }

        let closes = matches!(byte, b'}' | b']');
        if byte.is_ascii_whitespace() {
            return;
        }

        // The line break after an opening bracket waits for the next byte, so that `{}` and `[]` stay on one line.
        match (std::mem::take(&mut self.opened), closes) {
            (true, false) => {
                self.depth += 1;
                self.start_line(out);
            }
            (false, true) => {
                self.depth = self.depth.saturating_sub(1);
                self.start_line(out);
            }
            _ => {}
        }

        out.push(byte);
        match byte {
            b'{' | b'[' => self.opened = true,
            b',' => self.start_line(out),
            b':' => out.push(b' '),
            b'"' => self.within_string = true,
            _ => {}
        }
    }

    fn start_line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.extend(std::iter::repeat_n(b' ', 2 * self.depth));
    }
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn check(value: &Value) {
        let compact = value.to_string();
        let expect = serde_json::to_string_pretty(value).unwrap();
        for size in [1, 3, compact.len()] {
            let mut indent = Indent::default();
            let parts: Vec<Bytes> = compact.as_bytes().chunks(size).map(|part| indent.indent_chunk(part)).collect();
            assert_eq!(String::from_utf8(parts.concat()).unwrap(), expect, "{compact} in parts of {size}");
        }
    }

    #[test]
    fn output_matches_pretty_printed_json() {
        check(&json!({}));
        check(&json!([[], {}, [[1]], "a", null]));
        check(&json!({ "a": { "b": [1, 2], "c": {} }, "d\\": "e\"{[,:\\", "f": "\\\\" }));
        check(&json!("\""));
    }
}
