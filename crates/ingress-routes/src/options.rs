//! The behaviour that an Ingress's annotations add to all of its rules. Part of the wire format of [`crate::source`].
//!
//! Older data planes ignore these options, so each rule of an Ingress that is unsafe without them is
//! [guarded](crate::Rule::guarded). Types that control access reject unknown fields, which blocks the Ingress.

use std::collections::BTreeMap;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::source::Backend;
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
    /// The first of these prefixes that the path has is removed.
    pub strip_prefixes: Vec<String>,
    /// Added to the path after [`Self::strip_prefixes`].
    pub add_prefix: String,
    /// Timeout for connecting to an endpoint, in milliseconds.
    pub connect_timeout: Option<u64>,
    /// How long an endpoint may accept no more of the request body, in milliseconds.
    pub send_timeout: Option<u64>,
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
}

impl Access {
    /// Whether any request can be denied.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.basic.is_some() || self.external.is_some() || self.client_ca.is_some()
    }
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

/// Session affinity by cookie.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Affinity {
    /// The cookie's name.
    pub cookie: String,
    /// Its attributes, each starting with `; `.
    pub attributes: String,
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
