//! The filters of a rule or backend.

use serde::{Deserialize, Serialize};

use super::Backend;

/// An action on a request or its response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Filter {
    /// Modifies the request headers.
    RequestHeaders(HeaderChange),
    /// Modifies the response headers.
    ResponseHeaders(HeaderChange),
    /// Responds with a redirect.
    Redirect(Redirect),
    /// Rewrites the host or path sent to the backend.
    Rewrite(Rewrite),
    /// Sends a copy to another backend and ignores its response.
    Mirror(Mirror),
    /// Responds with this status without contacting a backend.
    #[serde(rename = "answer")]
    Respond(u16),
    /// Responds to an ACME challenge with the captured token and this account thumbprint (RFC 8555, section 8.1).
    Challenge(String),
    /// Applies a CORS policy.
    Cors(Cors),
}

/// A CORS policy. In each list, `*` matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cors {
    /// The allowed origins, as `scheme://host[:port]`. The host may start with a wildcard.
    pub origins: Vec<String>,
    /// The allowed methods.
    pub methods: Vec<String>,
    /// The allowed request headers.
    pub headers: Vec<String>,
    /// The exposed response headers.
    pub exposed: Vec<String>,
    /// Whether credentials are allowed.
    pub credentials: bool,
    /// How long a browser may cache a preflight response, in seconds.
    pub max_age: u64,
}

/// Header modifications, applied in the order set, add, remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HeaderChange {
    /// Headers to replace.
    pub set: Vec<(String, String)>,
    /// Headers to append.
    pub add: Vec<(String, String)>,
    /// Headers to remove.
    pub remove: Vec<String>,
    /// Whether a response with an error status is left alone, as with nginx's `add_header`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_errors: bool,
}

/// A redirect target. Unset parts are taken from the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// The host.
    pub host: Option<String>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathChange>,
    /// The status code.
    pub status: u16,
}

/// A rewrite of the request sent to the backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rewrite {
    /// The new host.
    pub host: Option<String>,
    /// The new path.
    pub path: Option<PathChange>,
}

/// A path modification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathChange {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Replaces the whole path, expanding `$1` and so on to the captures of the path's regular expression.
    Captures(String),
}

/// Request mirroring.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Mirror {
    /// The backend that receives the copies.
    pub backend: Backend,
    /// The number of requests per million to mirror.
    pub per_million: u32,
}
