//! The steps that redirect, or that check or change the path.

use http::{HeaderValue, Method, Response, StatusCode};
use ingress_core::options::{Options, PathEdit, UrlEdit, UrlRedirect};
use ingress_core::path;
use ingress_core::source::Dialect;
use percent_encoding::percent_decode_str;

use super::Passage;
use crate::body::Body;
use crate::forwarded::default_port;
use crate::handler::auth_request::target;
use crate::handler::phases::Head;
use crate::handler::{BackendRequest, ErrorResponse, redirect};

/// The length of an escape such as `%2F`.
const ESCAPE_BYTES: usize = 3;

impl BackendRequest<'_> {
    /// Returns the step's redirect, or `None` if the step does not apply to the request's URL.
    pub(super) fn url_redirect(
        &self,
        step: &UrlRedirect,
        passage: &mut Passage<'_>,
    ) -> Result<Option<Response<Body>>, ErrorResponse> {
        let location = match &step.edit {
            UrlEdit::Scheme(scheme, port) => self.with_scheme(scheme, *port, &passage.head),
            UrlEdit::Replace(pattern, replacement) => {
                let url = self.url(&passage.head);
                pattern.replace(&url, replacement, &mut passage.work)?.filter(|location| *location != url)
            }
        };

        // Unlike 301 and 302, the codes 307 and 308 make the client keep its method.
        let status = match (step.permanent, passage.head.method() == Method::GET) {
            (true, true) => 301,
            (true, false) => 308,
            (false, true) => 302,
            (false, false) => 307,
        };
        Ok(location.map(|location| redirect::to(status, &location)))
    }

    /// Returns `None` if the request already has the scheme and the port.
    fn with_scheme(&self, scheme: &str, port: Option<u16>, head: &Head) -> Option<String> {
        let authority = self.authority.to_str().unwrap_or_default();
        let (host, written_port) = match authority.rsplit_once(':') {
            Some(parts) if !authority.ends_with(']') => parts,
            _ => (authority, ""),
        };
        let current_port = written_port.parse().ok().filter(|port| *port != default_port(self.origin.scheme()));

        // Unlike Traefik, Mesh's own class serves HTTPS on whichever port a router forwards to it.
        let has_port = current_port == port || (port.is_none() && self.dialect() != Dialect::Traefik);
        if scheme == self.origin.scheme() && has_port {
            return None;
        }

        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        Some(format!("{scheme}://{host}{port}{}", target(head)))
    }
}

pub(super) fn check_escapes(denied: &[String], head: &Head) -> Result<(), ErrorResponse> {
    let is_denied = |bytes: &[u8]| denied.iter().any(|escape| escape.as_bytes().eq_ignore_ascii_case(bytes));
    if head.uri().path().as_bytes().windows(ESCAPE_BYTES).any(is_denied) {
        return Err(ErrorResponse(StatusCode::BAD_REQUEST, "the path has an escape that is not allowed"));
    }
    Ok(())
}

/// Applies the prefixes of an Ingress that a voter of release 0.2.0 translated, which has no steps.
pub(in crate::handler) fn apply_unordered_prefixes(options: &Options, head: &mut Head) -> Result<(), ErrorResponse> {
    if !options.steps.is_empty() || (options.strip_prefixes.is_empty() && options.add_prefix.is_empty()) {
        return Ok(());
    }

    let mut passage = Passage { head: std::mem::take(head), ..Passage::default() };
    passage.edit_path(&PathEdit::StripPrefix(options.strip_prefixes.clone()))?;
    passage.edit_path(&PathEdit::AddPrefix(options.add_prefix.clone()))?;

    *head = passage.head;
    Ok(())
}

impl Passage<'_> {
    pub(super) fn edit_path(&mut self, edit: &PathEdit) -> Result<(), ErrorResponse> {
        let uri = self.head.uri().clone();
        let encoded = if self.is_path_empty { "" } else { uri.path() };
        let decoded = std::borrow::Cow::from(percent_decode_str(encoded));

        match edit {
            PathEdit::StripPrefix(prefixes) => {
                match prefixes.iter().find(|prefix| decoded.starts_with(prefix.as_bytes())) {
                    Some(prefix) => self.strip_prefix(encoded, prefix.as_bytes()),
                    None => Ok(()),
                }
            }
            PathEdit::StripMatch(patterns) => {
                for pattern in patterns {
                    let Some(prefix) = pattern.find(&decoded, &mut self.work)? else { continue };
                    if !prefix.is_empty() && decoded.starts_with(prefix) {
                        return self.strip_prefix(encoded, prefix);
                    }
                }
                Ok(())
            }
            PathEdit::AddPrefix(prefix) => {
                self.set_path(&format!("{prefix}{encoded}"))?;
                self.is_path_empty = false;
                Ok(())
            }
            PathEdit::Set(path) => self.replace_path(encoded, path),
            PathEdit::Replace(pattern, replacement) => match pattern.replace(encoded, replacement, &mut self.work)? {
                Some(path) => self.replace_path(encoded, check_clean(&path)?),
                None => Ok(()),
            },
        }
    }

    /// Removes a prefix that matched the decoded path from the encoded path, in which each of its bytes can be an
    /// escape.
    fn strip_prefix(&mut self, encoded: &str, decoded_prefix: &[u8]) -> Result<(), ErrorResponse> {
        let mut encoded_length = 0;
        for _ in decoded_prefix {
            encoded_length += if encoded.as_bytes().get(encoded_length) == Some(&b'%') { ESCAPE_BYTES } else { 1 };
        }

        self.add_header("x-forwarded-prefix", decoded_prefix);
        let rest = encoded.get(encoded_length..).ok_or(UNCLEAN)?;
        self.set_path(check_clean(rest)?)
    }

    fn replace_path(&mut self, old: &str, new: &str) -> Result<(), ErrorResponse> {
        self.add_header("x-replaced-path", old.as_bytes());
        self.set_path(new)
    }

    fn add_header(&mut self, name: &'static str, value: &[u8]) {
        if let Ok(value) = HeaderValue::from_bytes(value) {
            self.head.headers_mut().append(name, value);
        }
    }

    fn set_path(&mut self, encoded: &str) -> Result<(), ErrorResponse> {
        *self.head.uri_mut() = path::rewritten(encoded, self.head.uri().query())?;
        self.is_path_empty = encoded.is_empty();
        Ok(())
    }
}

const UNCLEAN: ErrorResponse = ErrorResponse(StatusCode::BAD_REQUEST, "the rewritten path is not in normal form");

/// Traefik rejects a result that a backend could normalize to a path that the rules have not seen.
fn check_clean(path: &str) -> Result<&str, ErrorResponse> {
    if path.matches("//").count() > path.matches("://").count() { Err(UNCLEAN) } else { Ok(path) }
}
