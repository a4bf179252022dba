//! Traefik's Middlewares as steps that the proxy runs in order. Part of the wire format of [`crate::source`].
//!
//! Every type rejects unknown fields, so that a data plane blocks an Ingress whose steps it does not fully know.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{BackendTls, BasicAuth, ExternalAuth, Limits, Pattern};
use crate::source::{Backend, Cors, HeaderChange};

/// One Middleware. It sees the request as the earlier steps left it, and the response of the later ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// Requires a password.
    BasicAuth(BasicAuth),
    /// Requires the approval of another server.
    ForwardAuth(Box<ForwardAuth>),
    /// Requires an address.
    Allowlist(Allowlist),
    /// Requires one of these values in the Host header.
    AllowedHosts(Vec<String>),
    /// Rejects a path that has one of these escapes, such as `%2F`.
    DeniedEscapes(Vec<String>),
    /// Limits the requests that have the same key.
    Limit(LimitKey, Limits),
    /// Rejects a request that announces a larger body, in bytes.
    BodyLimit(u64),
    /// Redirects, unless the request already has the resulting URL.
    Redirect(UrlRedirect),
    /// Changes the path.
    Path(PathEdit),
    /// Changes headers, and responds to CORS preflights.
    Headers(Box<Headers>),
    /// Replaces some responses with a page from another backend.
    ErrorPage(Box<ErrorPage>),
}

impl Step {
    /// Whether the step admits only some clients, hosts or paths.
    #[must_use]
    pub fn is_access_check(&self) -> bool {
        matches!(
            self,
            Self::BasicAuth(_)
                | Self::ForwardAuth(_)
                | Self::Allowlist(_)
                | Self::AllowedHosts(_)
                | Self::DeniedEscapes(_)
        )
    }

    /// Returns the server that the step sends requests to.
    #[must_use]
    pub fn backend(&self) -> Option<&Backend> {
        match self {
            Self::ForwardAuth(auth) => auth.server.backend.as_ref(),
            Self::ErrorPage(page) => Some(&page.backend),
            _ => None,
        }
    }
}

/// A `forwardAuth` Middleware.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ForwardAuth {
    /// The settings that it shares with `auth-url`.
    pub server: ExternalAuth,
    /// Applies if the server's URL starts with `https`.
    pub tls: Option<std::sync::Arc<BackendTls>>,
    /// If not empty, the server receives only these of the client's headers.
    pub request_headers: Vec<String>,
    /// Selects further response headers for the backend, by names such as `X-Auth-User`.
    pub response_header_pattern: Option<Pattern>,
    /// The names of the server's cookies that the client receives.
    pub cookies: Vec<String>,
    /// Whether the server sees the forwarding headers that earlier steps set. If unset, it sees only the prefix.
    pub trusts_forwarded: Option<bool>,
    /// Whether the server is called with the request's method instead of GET.
    pub keeps_method: bool,
    /// Whether a relative `Location` in a denial stays relative.
    pub keeps_location: bool,
    /// A larger response from the server denies the request. In bytes.
    pub response_limit: Option<u64>,
}

/// An `ipAllowList` Middleware.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Allowlist {
    /// The allowed addresses.
    pub ranges: Vec<IpNet>,
    /// Selects the address to check.
    pub strategy: AddressStrategy,
    /// The status of a denied request.
    pub status: u16,
}

/// Selects the address that stands for a client. The default selects the client's own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct AddressStrategy {
    /// If not zero, selects this entry of `X-Forwarded-For`, counted from the end.
    pub depth: usize,
    /// If not empty, selects the last entry of `X-Forwarded-For` outside these ranges.
    pub excluded: Vec<IpNet>,
    /// Shortens an IPv6 address to this many bits.
    pub ipv6_prefix: Option<u8>,
}

impl AddressStrategy {
    /// Whether the address comes from `X-Forwarded-For`.
    #[must_use]
    pub fn needs_proxy(&self) -> bool {
        self.depth > 0 || !self.excluded.is_empty()
    }

    /// Returns the selected address. `hops` are the entries that a trusted proxy sent, last first.
    pub fn select<'a>(&self, client: IpAddr, mut hops: impl Iterator<Item = &'a str>) -> Option<IpAddr> {
        let address = if self.depth > 0 {
            parse_hop(hops.nth(self.depth - 1)?)?
        } else if self.excluded.is_empty() {
            client
        } else {
            let is_excluded = |address: IpAddr| self.excluded.iter().any(|range| range.contains(&address));
            return parse_hop(hops.find(|hop| !hop.is_empty() && !hop.parse().is_ok_and(is_excluded))?);
        };

        match self.ipv6_prefix {
            Some(bits) if address.is_ipv6() => Some(IpNet::new(address, bits).ok()?.network()),
            _ => Some(address),
        }
    }
}

fn parse_hop(hop: &str) -> Option<IpAddr> {
    let address = hop.parse().or_else(|_| hop.parse().map(|with_port: SocketAddr| with_port.ip()));
    Some(address.ok()?.to_canonical())
}

/// The part of a request by which a limit groups requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LimitKey {
    /// The client's address.
    Address(AddressStrategy),
    /// The value of this header.
    Header(String),
    /// The requested host.
    Host,
}

/// A `redirectScheme` or `redirectRegex` Middleware.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UrlRedirect {
    /// Turns the request's URL into the location.
    pub edit: UrlEdit,
    /// Selects 301 and 308 instead of 302 and 307.
    pub permanent: bool,
}

/// A change to a whole URL.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UrlEdit {
    /// Sets the scheme and the port. `None` is the scheme's default port.
    Scheme(String, Option<u16>),
    /// Replaces each match.
    Replace(Pattern, String),
}

/// A change to the path.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathEdit {
    /// Removes the first of these that the decoded path starts with.
    StripPrefix(Vec<String>),
    /// Removes the first match at the start of the decoded path.
    StripMatch(Vec<Pattern>),
    /// Adds an encoded prefix.
    AddPrefix(String),
    /// Sets the encoded path.
    Set(String),
    /// Replaces each match in the encoded path.
    Replace(Pattern, String),
}

/// A `headers` Middleware.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Headers {
    /// Request headers to set. An empty value removes the header.
    pub request: Vec<(String, String)>,
    /// Applies to every response.
    pub response: HeaderChange,
    /// The value of `Strict-Transport-Security`, for HTTPS only.
    pub strict_transport: Option<String>,
    /// The CORS policy. Its origins are compared literally, except `*`.
    pub cors: Option<Cors>,
    /// Further allowed origins.
    pub origin_patterns: Vec<Pattern>,
    /// Whether responses get `Vary: Origin`.
    pub varies: bool,
}

/// An `errors` Middleware.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ErrorPage {
    /// The statuses of the responses to replace.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// Statuses that the client receives as another one.
    pub rewrites: Vec<(RangeInclusive<u16>, u16)>,
    /// Serves the page.
    pub backend: Backend,
    /// The page's path and query, with the placeholders `{status}`, `{originalStatus}` and `{url}`.
    pub target: String,
    /// If set, the backend receives only these of the client's headers.
    pub request_headers: Option<Vec<String>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strategies_select_an_address_or_none() {
        let depth = |depth| AddressStrategy { depth, ..AddressStrategy::default() };
        let outside = AddressStrategy { excluded: vec!["10.0.0.0/8".parse().unwrap()], ..depth(0) };

        for (strategy, forwarded, expect) in [
            (depth(0), "192.0.2.1", Some("2001:db8::1")),
            (AddressStrategy { ipv6_prefix: Some(64), ..depth(0) }, "", Some("2001:db8::")),
            (depth(2), "192.0.2.1,192.0.2.2:80,10.0.0.1", Some("192.0.2.2")),
            (depth(2), "192.0.2.1", None),
            (outside.clone(), "192.0.2.1,,10.0.0.1", Some("192.0.2.1")),
            (outside.clone(), "192.0.2.1,unknown,10.0.0.1", None),
            (outside, "10.0.0.1", None),
        ] {
            let selected = strategy.select("2001:db8::1".parse().unwrap(), forwarded.rsplit(','));
            assert_eq!(selected, expect.map(|address| address.parse().unwrap()), "{strategy:?} {forwarded}");
        }
    }
}
