//! The nginx snippets that Mesh understands: those that only set and remove headers.

use std::iter::Peekable;
use std::str::Chars;

use super::values::{ValueError, header_name, is_upgrade_header, line, token};
use crate::source::HeaderChange;
use crate::template::{Template, TemplateError};

/// Maximum size of a snippet in bytes. Every rule has a copy of its response headers.
const MAX_BYTES: usize = 8 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum SnippetError {
    #[error("must be at most {MAX_BYTES} bytes")]
    TooLarge,
    #[error("a quotation mark is not closed")]
    OpenQuote,
    #[error("{0:.80} is not supported (a snippet can only set and remove headers; see docs/networking/nextcloud.md)")]
    Directive(String),
    #[error("only proxy_set_header is supported")]
    ResponseHeader,
    #[error("response headers cannot use variables")]
    Variable,
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Template(#[from] TemplateError),
}

/// The effect of a snippet.
pub(super) struct Headers {
    pub(super) request: Vec<(String, Template)>,
    /// In the order in which nginx applies them, which depends on their kind and not on their position.
    pub(super) response: Vec<HeaderChange>,
}

pub(super) fn parse(text: &str) -> Result<Headers, SnippetError> {
    if text.len() > MAX_BYTES {
        return Err(SnippetError::TooLarge);
    }

    let mut request = Vec::new();
    let mut hidden = HeaderChange::default();
    let mut replaced = HeaderChange::default();
    let mut added = HeaderChange::default();
    let mut added_on_success = HeaderChange { skips_errors: true, ..HeaderChange::default() };

    for directive in directives(text)? {
        let words: Vec<&str> = directive.iter().map(String::as_str).collect();
        // These modules' options and wildcards select responses and headers.
        let is_selector =
            |word: &&str| word.starts_with('-') || word.split(':').next().is_some_and(|name| name.contains('*'));

        match words[..] {
            ["proxy_set_header", name, _] if is_upgrade_header(name) => {}
            ["proxy_http_version", "1.1"] | ["proxy_buffering", "off"] | ["proxy_cache_bypass", _] => {}
            ["proxy_set_header", name, value] => request.push((header_name(name)?, Template::parse(value)?)),
            ["proxy_hide_header", name] => hidden.remove.push(token(name)?),
            ["add_header", name, value] => added_on_success.add.push((header_name(name)?, constant(value)?)),
            ["add_header", name, value, "always"] => added.add.push((header_name(name)?, constant(value)?)),
            [kind @ ("more_set_headers" | "more_clear_headers"), ref fields @ ..]
                if !fields.iter().any(is_selector) =>
            {
                for field in fields {
                    let (name, value) = field.split_once(':').unwrap_or((field, ""));
                    replace(&mut replaced, name.trim(), if kind == "more_set_headers" { value } else { "" })?;
                }
            }
            _ => return Err(SnippetError::Directive(words.join(" "))),
        }
    }

    let mut response = vec![hidden, replaced, added, added_on_success];
    response.retain(|change| change.set.len() + change.add.len() + change.remove.len() > 0);
    Ok(Headers { request, response })
}

/// Parses a snippet that may set only request headers.
pub(super) fn parse_request_headers(text: &str) -> Result<Vec<(String, Template)>, SnippetError> {
    let headers = parse(text)?;
    if headers.response.is_empty() { Ok(headers.request) } else { Err(SnippetError::ResponseHeader) }
}

/// Sets a header, or removes it if the value is empty. The last directive for a header wins.
fn replace(change: &mut HeaderChange, name: &str, value: &str) -> Result<(), SnippetError> {
    let value = constant(value)?;
    change.remove.retain(|removed| !removed.eq_ignore_ascii_case(name));

    if value.is_empty() {
        change.remove.push(token(name)?);
    } else {
        change.set.push((header_name(name)?, value));
    }
    Ok(())
}

fn constant(value: &str) -> Result<String, SnippetError> {
    if value.contains('$') { Err(SnippetError::Variable) } else { Ok(line(value.trim())?) }
}

/// Splits a snippet into directives, and those into words.
fn directives(text: &str) -> Result<Vec<Vec<String>>, SnippetError> {
    let mut directives = Vec::new();
    let mut words = Vec::new();
    let mut chars = text.chars().peekable();

    while let Some(first) = chars.next() {
        match first {
            ';' => directives.push(std::mem::take(&mut words)),
            '#' => _ = chars.find(|next| *next == '\n'),
            '"' | '\'' => words.push(quoted(&mut chars, first)?),
            _ if first.is_ascii_whitespace() => {}
            _ => {
                let rest = std::iter::from_fn(|| chars.next_if(|next| !next.is_ascii_whitespace() && *next != ';'));
                let word: String = std::iter::once(first).chain(rest).collect();
                // An escaped separator would make nginx split the rest differently.
                if word.contains('\\') {
                    return Err(SnippetError::Directive(word));
                }
                words.push(word);
            }
        }
    }

    directives.push(words);
    directives.retain(|words| !words.is_empty());
    Ok(directives)
}

/// Reads a word up to its closing `quote`, and removes the backslash before a quote or another backslash.
fn quoted(chars: &mut Peekable<Chars<'_>>, quote: char) -> Result<String, SnippetError> {
    let mut word = String::new();
    loop {
        match chars.next().ok_or(SnippetError::OpenQuote)? {
            '\\' => word.push(chars.next_if(|next| matches!(next, '"' | '\'' | '\\')).unwrap_or('\\')),
            next if next == quote => return Ok(word),
            next => word.push(next),
        }
    }
}
