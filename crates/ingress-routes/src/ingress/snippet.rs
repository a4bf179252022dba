//! The nginx snippets that Mesh understands: those that only set headers.

use super::annotations::{line, token};
use crate::source::HeaderChange;
use crate::template::Template;

/// Maximum size of a snippet in bytes. Every rule has a copy of its response headers.
const MAX_BYTES: usize = 8 << 10;

/// The effect of a snippet.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Headers {
    pub(super) request: Vec<(String, Template)>,
    pub(super) response: HeaderChange,
}

pub(super) fn parse(text: &str) -> Result<Headers, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("must be at most {MAX_BYTES} bytes"));
    }
    let constant = |value: &str| {
        if value.contains('$') { Err("response headers cannot use variables".into()) } else { line(value.trim()) }
    };
    let mut headers = Headers::default();
    for directive in directives(text)? {
        match directive.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            // Mesh relays WebSocket upgrades by itself, and must stay in control of the message framing.
            ["proxy_set_header", name, _] if ["upgrade", "connection"].contains(&&*name.to_ascii_lowercase()) => {}
            ["proxy_http_version", "1.1"] => {}
            ["proxy_set_header", name, value] => headers.request.push((request_header(name)?, Template::parse(value)?)),
            ["add_header", name, value] | ["add_header", name, value, "always"] => {
                headers.response.add.push((token(name)?, constant(value)?));
            }
            ["more_set_headers", ref fields @ ..] => {
                for field in fields {
                    let (name, value) = field.split_once(':').ok_or(format!("{field:?} must be \"Name: value\""))?;
                    headers.response.set.push((token(name.trim())?, constant(value)?));
                }
            }
            ["more_clear_headers" | "proxy_hide_header", name] if !name.contains('*') => {
                headers.response.remove.push(token(name)?)
            }
            _ => {
                let directive = directive.join(" ");
                return Err(format!("{directive:.80} is not supported (a snippet can only set and remove headers)"));
            }
        }
    }
    Ok(headers)
}

/// Parses the name of a request header that an Ingress may set.
pub(super) fn request_header(name: &str) -> Result<String, String> {
    match name.to_ascii_lowercase().as_str() {
        "content-length" | "transfer-encoding" | "connection" | "upgrade" | "te" => {
            Err(format!("the header {name} cannot be set"))
        }
        lower => token(lower),
    }
}

/// Splits a snippet into directives, and those into words.
fn directives(text: &str) -> Result<Vec<Vec<String>>, String> {
    let (mut all, mut words, mut chars) = (Vec::new(), Vec::new(), text.chars().peekable());
    while let Some(first) = chars.next() {
        match first {
            ';' => all.push(std::mem::take(&mut words)),
            '#' => _ = chars.find(|c| *c == '\n'),
            '"' | '\'' => {
                let mut word = String::new();
                loop {
                    match chars.next().ok_or("a quotation mark is not closed")? {
                        '\\' => word.extend(chars.next()),
                        c if c == first => break,
                        c => word.push(c),
                    }
                }
                words.push(word);
            }
            c if c.is_whitespace() => {}
            _ => {
                let rest = std::iter::from_fn(|| chars.next_if(|c| !c.is_whitespace() && *c != ';'));
                words.push(std::iter::once(first).chain(rest).collect());
            }
        }
    }
    all.push(words);
    all.retain(|words| !words.is_empty());
    Ok(all)
}
