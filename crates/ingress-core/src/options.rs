//! The behaviour that an Ingress's annotations add to all of its rules. Part of the wire format of [`crate::source`].
//!
//! Older data planes ignore these options, so each rule of an Ingress that is unsafe without them is
//! [guarded](crate::Rule::guarded). Types that control access reject unknown fields, which blocks the Ingress.

mod pattern;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
pub use pattern::{InvalidPattern, Pattern, PatternWork, TooMuchWork};
use serde::{Deserialize, Serialize};
pub use steps::{
    AddressStrategy, Allowlist, ErrorPage, ForwardAuth, Headers, LimitKey, PathEdit, Step, UrlEdit, UrlRedirect,
};

use crate::source::{Backend, Filter, Name, PathChange};
use crate::template::Template;

/// The options of one Ingress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// Who may send requests.
    pub access: Access,
    /// Keeps a browser on one endpoint.
    pub affinity: Option<Affinity>,
    /// Selects the endpoint by the hash of this text.
    pub hash_by: Option<Template>,
    /// Limits per client address and node.
    pub limits: Limits,
    /// Responds with this status and location instead of forwarding.
    pub redirect: Option<(u16, Template)>,
    /// Request headers to set. An empty value removes the header.
    pub request_headers: Vec<(String, Template)>,
    /// The first of these prefixes that the path has is removed. [`Self::steps`] take its place.
    pub strip_prefixes: Vec<String>,
    /// Added to the path after [`Self::strip_prefixes`].
    pub add_prefix: String,
    /// Timeout for connecting to an endpoint, in milliseconds.
    pub connect_timeout: Option<u64>,
    /// How long an endpoint may accept no more of the request body, in milliseconds.
    pub send_timeout: Option<u64>,
    /// Traefik's Middlewares, in order. They run after [`Self::access`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
    /// Set if other fields restate the steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    /// The options of some backends, by the name of their Service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, ServiceOptions>,
    /// Adapts the URLs and cookies in a backend's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_rewrites: Option<ResponseRewrites>,
    /// Whether a request that arrived over TLS is also forwarded over TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_scheme: bool,
    /// Whether a request's whole body is received before it is forwarded. By default, only nginx's dialect does that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub buffers_requests: Option<bool>,
}

impl Options {
    /// Whether the options admit only some clients.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        let Access { basic, external, client_ca, .. } = &self.access;
        basic.is_some() || external.is_some() || client_ca.is_some() || self.steps.iter().any(Step::is_access_check)
    }

    /// Iterates over the authentication servers and the backends of error pages.
    pub(crate) fn backends(&self) -> impl Iterator<Item = &Backend> {
        let external = self.access.external.iter().flat_map(|auth| &auth.backend);
        external.chain(self.steps.iter().filter_map(Step::backend))
    }
}

/// Marks an Ingress whose steps are restated for data planes of release 0.2.0. A proxy that runs the steps skips the
/// allowlist, basic and external authentication, limits, request headers and [some filters](Self::includes).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Summary {
    /// Whether the rules' redirect to HTTPS also restates a step.
    pub redirects: bool,
}

impl Summary {
    /// Whether filters of this kind are part of a summary.
    #[must_use]
    pub fn includes(filter: &Filter) -> bool {
        match filter {
            Filter::ResponseHeaders(_) | Filter::Cors(_) => true,
            Filter::Rewrite(rewrite) => matches!(rewrite.path, Some(PathChange::Full(_))),
            _ => false,
        }
    }
}

/// What Traefik's annotations on a Service add to its backends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceOptions {
    /// Applies if the backend speaks HTTPS.
    pub tls: Option<Arc<BackendTls>>,
    /// Whether an endpoint gets its own address as the host.
    pub hides_host: bool,
    /// Timeout for connecting to an endpoint, in milliseconds.
    pub connect_timeout: Option<u64>,
    /// Timeout for the response's headers, in milliseconds.
    pub response_timeout: Option<u64>,
}

/// How the proxy starts TLS with a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct BackendTls {
    /// The name to send and to verify. Empty means the endpoint's own name or address.
    pub server_name: String,
    /// Whether the server's certificate is verified.
    pub verifies: bool,
    /// The trusted CAs, in PEM. Empty means those of the node.
    pub cas: String,
    /// If not empty, the certificate must have one of these names instead of `server_name`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alt_names: Vec<AltName>,
    /// The Secret with the proxy's own certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<Name>,
}

/// A subject alternative name of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AltName {
    /// A DNS name.
    Hostname(String),
    /// A URI, such as a SPIFFE ID.
    Uri(String),
}

/// Substitutions in a backend's response.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResponseRewrites {
    /// Replaces the start of the URL in `Location` and `Refresh`.
    pub location: Option<Substitution>,
    /// Replaces a cookie's whole domain.
    pub cookie_domain: Option<Substitution>,
    /// Replaces the start of a cookie's path.
    pub cookie_path: Option<Substitution>,
}

/// Text and its replacement. Their variables can refer only to the scheme and the host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Substitution {
    /// The text that the backend sends.
    pub from: Template,
    /// The text that the client receives.
    pub to: Template,
}

/// The checks that a request must pass.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Access {
    /// Requires a user name and password.
    pub basic: Option<BasicAuth>,
    /// Requires the approval of another server.
    pub external: Option<ExternalAuth>,
    /// Whether it is enough to pass one of `basic`, `external` and the rule's allowlist.
    pub any: bool,
    /// Requires a client certificate, for every path of the Ingress's hosts.
    pub client_ca: Option<ClientCa>,
    /// Set if there are steps without a [`Summary`]. Release 0.2.0 does not know this field, and blocks the Ingress.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_steps: bool,
}

/// HTTP basic authentication (RFC 7617).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct BasicAuth {
    /// Shown in the browser's prompt.
    pub realm: String,
    /// Password hashes by user name, as `htpasswd` writes them.
    pub users: BTreeMap<String, String>,
    /// Whether the backend receives the `Authorization` header.
    pub forwards_credentials: bool,
    /// The header in which the backend receives the user name, if not empty.
    pub user_header: String,
}

/// A server that receives each request's headers, and allows the request by responding with 2xx.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ExternalAuth {
    /// The server's URL.
    pub url: Template,
    /// The server. `None` if the URL's host is that of the request, whose routes then lead to the server.
    pub backend: Option<Backend>,
    /// The method. Empty means GET.
    pub method: String,
    /// Where to redirect the client if the server responds with 401.
    pub sign_in: Option<Template>,
    /// Further headers for the server.
    pub request_headers: Vec<(String, Template)>,
    /// The server's response headers that the backend receives.
    pub response_headers: Vec<String>,
    /// Whether a denial reaches the client unchanged, as in Traefik.
    pub relays_denial: bool,
    /// Whether the server's cookies also reach the client if the backend responds with an error.
    pub always_sets_cookie: bool,
}

/// Client certificate authentication.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ClientCa {
    /// The CA certificates and revocation lists, in PEM.
    pub pem: String,
    /// Whether a request without a certificate is allowed.
    pub optional: bool,
    /// Whether a certificate that fails verification is allowed. A header reports the failure to the backend.
    pub allows_unverified: bool,
    /// The maximum number of intermediate certificates.
    pub depth: usize,
    /// Whether the backend receives the certificate.
    pub forwards_certificate: bool,
    /// Where to redirect a denied client.
    pub error_page: Option<Template>,
}

impl ClientCa {
    /// Returns a rank that is higher if more clients pass.
    pub(crate) fn leniency(&self) -> u8 {
        u8::from(self.optional) + u8::from(self.allows_unverified)
    }
}

/// Session affinity by cookie.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Affinity {
    /// The cookie's name.
    pub cookie: String,
    /// Its attributes, each starting with `; `.
    pub attributes: String,
}

impl Affinity {
    pub(crate) const DEFAULT_COOKIE: &str = "INGRESSCOOKIE";
}

/// Limits on each client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Limits {
    /// Request rates. A request must be within all of them.
    pub rates: Vec<Rate>,
    /// The maximum number of concurrent requests.
    pub concurrent: Option<u32>,
    /// Clients that are not limited.
    pub exempt: Vec<IpNet>,
    /// The status of a rejected request.
    pub status: u16,
}

/// A token bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rate {
    /// The average time between requests, in microseconds.
    pub interval: u64,
    /// How many requests may arrive at once.
    pub burst: u32,
}

/// Diverts some requests of the Ingress in the same namespace that has the same host and path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Canary {
    /// The host pattern.
    pub host: String,
    /// The path, as written in the Ingress.
    pub path: String,
    /// Receives the diverted requests.
    pub backend: Backend,
    /// A header whose value `always` or `never` decides.
    pub header: String,
    /// If not empty, only this value of the header diverts a request.
    pub header_value: String,
    /// A cookie whose value `always` or `never` decides if the header does not.
    pub cookie: String,
    /// The share of other requests to divert, and the total that it is a share of.
    pub weight: (u32, u32),
}
