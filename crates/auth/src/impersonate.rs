//! Parses the `Impersonate-*` headers and authorizes the impersonation.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/user-impersonation/>.

mod modes;

use std::fmt::Write as _;

use api::gotext::quote;

use crate::{Attributes, Authorizer, User};

/// Maximum number of impersonated values per request. Each costs an authorization check, so more are rejected up front.
pub const VALUES_MAX: usize = 512;

const PREFIX: &str = "impersonate-";

const EXTRA: &str = "impersonate-extra-";

/// The user that a request's headers ask to impersonate. The user name is never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Impersonation(User);

/// The reason that an impersonation is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImpersonationError {
    /// 400: groups, a UID or extras were given without a user.
    #[error("requested {0} without impersonating a user name")]
    NoUser(String),
    /// 400: too many values.
    #[error("{0} values to impersonate, at most {VALUES_MAX} are allowed")]
    TooMany(usize),
    /// 400: a header is not valid UTF-8.
    #[error("the value of header {0:?} is not valid UTF-8")]
    Unreadable(String),
    /// 403: a permission is missing.
    #[error("{message}")]
    Forbidden {
        /// The API group of the denied request.
        group: String,
        /// The plural resource name, or empty for a non-resource request.
        resource: String,
        /// The object name.
        name: String,
        /// The message for the user.
        message: String,
    },
}

impl Impersonation {
    /// Parses headers with lower-case names. Returns `None` if there is no impersonation.
    ///
    /// # Errors
    /// Fails on invalid headers, because a request must never run as a user other than the one it names.
    pub fn from_headers<'a>(
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Option<Self>, ImpersonationError> {
        let mut requested = User::default();
        let mut count = 0;
        for (name, value) in headers.filter(|(name, _)| name.starts_with(PREFIX)) {
            count += 1;
            let value = std::str::from_utf8(value).map_err(|_| ImpersonationError::Unreadable(name.to_owned()))?;
            match name {
                // If a header is repeated, the first value wins.
                "impersonate-user" if requested.name.is_empty() => value.clone_into(&mut requested.name),
                "impersonate-uid" if requested.uid.is_empty() => value.clone_into(&mut requested.uid),
                "impersonate-group" => requested.groups.push(value.to_owned()),
                _ => {
                    if let Some(key) = name.strip_prefix(EXTRA) {
                        requested.extra.entry(unescape(key)).or_default().push(value.to_owned());
                    }
                }
            }
        }

        if count > VALUES_MAX {
            return Err(ImpersonationError::TooMany(count));
        }

        if !requested.name.is_empty() {
            return Ok(Some(Self(requested)));
        }
        if requested != User::default() {
            return Err(ImpersonationError::NoUser(format_like_go(&requested)));
        }
        Ok(None)
    }

    /// Returns the impersonated user if the requester may make this request as that user.
    ///
    /// # Errors
    /// [`ImpersonationError::Forbidden`] with the first missing permission.
    pub fn decide(&self, request: &Attributes<'_>, authorizer: &dyn Authorizer) -> Result<User, ImpersonationError> {
        modes::decide(&self.0, request, authorizer)
    }
}

/// Formats the user as in upstream's message, which uses Go's struct syntax.
fn format_like_go(user: &User) -> String {
    let list = |items: &[String]| items.iter().map(|item| quote(item)).collect::<Vec<_>>().join(", ");
    let mut text = format!("&user.DefaultInfo{{Name:\"\", UID:{}, Groups:[]string", quote(&user.uid));
    _ = match user.groups.as_slice() {
        [] => write!(text, "(nil)"),
        groups => write!(text, "{{{}}}", list(groups)),
    };

    let extra = user.extra.iter().map(|(key, values)| format!("{}:[]string{{{}}}", quote(key), list(values)));
    let extra: Vec<String> = extra.collect();
    _ = match extra.is_empty() {
        true => write!(text, ", Extra:map[string][]string(nil)}}"),
        false => write!(text, ", Extra:map[string][]string{{{}}}}}", extra.join(", ")),
    };
    text
}

/// Percent-decodes a header name. An invalid encoding is returned unchanged.
fn unescape(key: &str) -> String {
    let Some(bytes) = go_compat::url::unescape(key) else { return key.to_owned() };

    String::from_utf8(bytes).unwrap_or_else(|_| key.to_owned())
}

#[cfg(test)]
mod tests;
