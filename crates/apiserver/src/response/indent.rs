//! JSON as people read it, for browsers, `curl` and those who ask with `?pretty=true`. Main item: [`maybe`].
//!
//! The finished bytes are spread out as they go by, so that nothing is parsed, and other clients pay nothing.

use bytes::Bytes;
use futures::StreamExt;
use http::{Response, header};

use crate::{http::body::ReplyBody, request::head::Head};

/// What programs begin their `User-Agent` with that people look at the answers of.
const PEOPLE: &[&str] = &["curl", "Wget", "Mozilla/5.0"];

/// Indents an answer in JSON for those who want it; events of a watch stay lines.
pub(crate) fn maybe(head: &Head, response: Response<ReplyBody>) -> Response<ReplyBody> {
    if wanted(head) && !head.query.flag("watch") { always(response) } else { response }
}

fn wanted(head: &Head) -> bool {
    if let Some(word) = head.query.get("pretty") {
        // As Go reads a bool.
        return matches!(word, "1" | "t" | "T" | "true" | "TRUE" | "True");
    }
    let program = head.text(header::USER_AGENT).unwrap_or_default();
    PEOPLE.iter().any(|name| program.starts_with(name))
        || head.text(header::ACCEPT).is_some_and(|accept| accept.contains(";pretty=1"))
}

/// Indents an answer in JSON for everybody.
pub(crate) fn always(response: Response<ReplyBody>) -> Response<ReplyBody> {
    let media = response.headers().get(header::CONTENT_TYPE);
    if media.is_none_or(|media| !media.as_bytes().starts_with(b"application/json")) {
        return response;
    }
    response.map(|body| match body {
        ReplyBody::Full(bytes) => ReplyBody::Full(Indent::default().spread(&bytes)),
        ReplyBody::Stream(chunks) => {
            let mut indent = Indent::default();
            ReplyBody::Stream(chunks.map(move |chunk| indent.spread(&chunk)).boxed())
        }
        relayed @ ReplyBody::Relayed(_) => relayed,
    })
}

/// Where in a text of JSON it is.
#[derive(Default)]
struct Indent {
    depth: usize,
    /// After the opening of a list or object, before it is known whether it is empty.
    opened: bool,
    within_string: bool,
    escaped: bool,
}

impl Indent {
    fn spread(&mut self, json: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(json.len() * 2);
        json.iter().for_each(|byte| self.byte(*byte, &mut out));
        out.into()
    }

    fn byte(&mut self, byte: u8, out: &mut Vec<u8>) {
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
        match (std::mem::take(&mut self.opened), closes) {
            (true, false) => {
                self.depth += 1;
                self.line(out);
            }
            (false, true) => {
                self.depth = self.depth.saturating_sub(1);
                self.line(out);
            }
            _ => {}
        }
        out.push(byte);
        match byte {
            b'{' | b'[' => self.opened = true,
            b',' => self.line(out),
            b':' => out.push(b' '),
            b'"' => self.within_string = true,
            _ => {}
        }
    }

    fn line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.extend(std::iter::repeat_n(b' ', 2 * self.depth));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(value: &Value) {
        let compact = value.to_string();
        let expect = serde_json::to_string_pretty(value).unwrap();
        for size in [1, 3, compact.len()] {
            let mut indent = Indent::default();
            let parts: Vec<Bytes> = compact.as_bytes().chunks(size).map(|part| indent.spread(part)).collect();
            assert_eq!(String::from_utf8(parts.concat()).unwrap(), expect, "{compact} in parts of {size}");
        }
    }

    #[test]
    fn says_the_same_on_more_lines() {
        check(&json!({}));
        check(&json!([[], {}, [[1]], "a", null]));
        check(&json!({ "a": { "b": [1, 2], "c": {} }, "d\\": "e\"{[,:\\", "f": "\\\\" }));
        check(&json!("\""));
    }
}
