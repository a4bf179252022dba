//! Text with nginx variables, such as `https://$host/login?rd=$escaped_request_uri`.

use serde::{Deserialize, Serialize};

/// Text whose variables are filled in from a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(String);

/// Why text is not a template.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// Its expansion could be too long.
    #[error("must have at most {} bytes and {} variables", Template::MAX_BYTES, Template::MAX_VARIABLES)]
    TooLarge,
    /// It cannot be part of a header.
    #[error("must be one line of text")]
    ControlCharacter,
    /// It names a variable that is not a [`Variable`].
    #[error("the variable ${0} is not supported")]
    UnknownVariable(String),
}

/// A part of a request that a template can refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable<'a> {
    /// The host without the port.
    Host,
    /// The host with the port, if the client sent one.
    Authority,
    /// `http` or `https`.
    Scheme,
    /// The method.
    Method,
    /// The path and query, as sent.
    RequestUri,
    /// The path and query, percent-encoded for use as a query value.
    EscapedRequestUri,
    /// The path.
    Path,
    /// The query without its question mark.
    Query,
    /// The client's address.
    Address,
    /// A header, with underscores in place of hyphens.
    Header(&'a str),
    /// A cookie.
    Cookie(&'a str),
    /// A query parameter.
    Parameter(&'a str),
}

impl<'a> Variable<'a> {
    fn named(name: &'a str) -> Option<Self> {
        Some(match name {
            "host" | "server_name" => Self::Host,
            "http_host" | "best_http_host" => Self::Authority,
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "request_method" => Self::Method,
            "request_uri" => Self::RequestUri,
            "escaped_request_uri" => Self::EscapedRequestUri,
            "uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "remote_addr" | "binary_remote_addr" => Self::Address,
            _ => match name.split_once('_')? {
                ("http", header) => Self::Header(header),
                ("cookie", cookie) => Self::Cookie(cookie),
                ("arg", parameter) => Self::Parameter(parameter),
                _ => return None,
            },
        })
    }
}

impl Template {
    /// Maximum length in bytes. With [`Self::MAX_VARIABLES`], it bounds the size of an expansion.
    const MAX_BYTES: usize = 4096;
    const MAX_VARIABLES: usize = 16;

    /// Parses text.
    ///
    /// # Errors
    /// Fails for an unknown variable, and for text that cannot be part of a header.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        if text.len() > Self::MAX_BYTES || text.matches('$').count() > Self::MAX_VARIABLES {
            return Err(TemplateError::TooLarge);
        }
        if text.contains(char::is_control) {
            return Err(TemplateError::ControlCharacter);
        }

        match names(text).find(|name| Variable::named(name).is_none()) {
            Some(name) => Err(TemplateError::UnknownVariable(name.to_owned())),
            None => Ok(Self(text.to_owned())),
        }
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = Variable<'_>> {
        names(&self.0).filter_map(Variable::named)
    }

    /// Returns the text as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the text with each variable replaced by its value.
    pub fn expand(&self, value: impl Fn(Variable<'_>) -> String) -> String {
        let mut parts = self.0.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (name, rest) in parts.map(split_name) {
            text.extend(Variable::named(name).map(&value));
            text.push_str(rest);
        }
        text
    }
}

fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split('$').skip(1).map(|part| split_name(part).0)
}

/// Splits the text after a `$` into the variable's name and the rest.
fn split_name(text: &str) -> (&str, &str) {
    let braced = text.strip_prefix('{').and_then(|text| text.split_once('}'));
    braced.unwrap_or_else(|| {
        text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_known_variables_and_rejects_others() {
        let expand = |text| Template::parse(text).map(|template| template.expand(|variable| format!("<{variable:?}>")));
        assert_eq!(expand("a://$host${uri}x?$arg_b"), Ok(r#"a://<Host><Path>x?<Parameter("b")>"#.into()));
        assert_eq!(expand("$ssl_protocol"), Err(TemplateError::UnknownVariable("ssl_protocol".into())));
        assert!(expand("a\nb").is_err() && expand("5$").is_err());
    }
}
