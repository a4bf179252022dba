//! The head of an HTTP request, and the connection that it arrived on.

use std::net::IpAddr;

use auth::certificate::Certificate;
use auth::user::CertificateError;
use connection_budget::Permit;
use http::{HeaderMap, Method, Uri, header};

use super::route;
use crate::http::accept::{self, Encoding};
use crate::http::query::{Query, decode};

/// Maximum length of a client's `Audit-Id`. A longer one is replaced.
const AUDIT_ID_BYTES_MAX: usize = 64;

/// Per-connection state.
#[derive(Debug, Default)]
pub struct Session {
    /// The client certificate, or the reason that it does not identify a user.
    pub certificate: Option<Result<Certificate, CertificateError>>,
    /// The client's address, if known.
    pub client: Option<IpAddr>,
    /// The connection's place in the listener's budget.
    pub permit: Option<Permit>,
}

impl Session {
    /// Keeps the connection open, however many anonymous clients connect.
    pub(crate) fn mark_authenticated(&self) {
        if let Some(permit) = &self.permit {
            permit.mark_authenticated();
        }
    }

    /// Returns the client certificate if it identifies a user.
    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref().and_then(|read| read.as_ref().ok())
    }
}

/// The parsed request line and headers.
pub(crate) struct Head {
    pub(crate) method: Method,
    /// The method in lower case, which is the verb of a non-resource request.
    pub(crate) verb: String,
    /// The URI as sent by the client.
    pub(crate) uri: Uri,
    pub(crate) path: String,
    pub(crate) segments: Vec<String>,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    /// The client's `Audit-Id`, or a random one.
    pub(crate) audit_id: String,
    pub(crate) received: jiff::Timestamp,
}

impl Head {
    pub(crate) fn of(parts: http::request::Parts) -> Self {
        let path = parts.uri.path();
        let audit_id = parts.headers.get("audit-id").and_then(|id| id.to_str().ok());
        let audit_id = audit_id.filter(|id| (1..=AUDIT_ID_BYTES_MAX).contains(&id.len()));
        Self {
            audit_id: audit_id.map_or_else(crate::object::uid, str::to_owned),
            received: clock::now(),
            verb: parts.method.as_str().to_ascii_lowercase(),
            segments: route::segments(path),
            path: decode(path, false),
            query: Query::parse(parts.uri.query().unwrap_or_default()),
            uri: parts.uri,
            method: parts.method,
            headers: parts.headers,
        }
    }

    pub(crate) fn text(&self, name: impl header::AsHeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns the encoding for a Status or another document with only one representation.
    pub(crate) fn encoding(&self) -> Encoding {
        accept::negotiate_encoding(self.text(header::ACCEPT))
    }
}

/// Prefix of the WebSocket subprotocol that carries a bearer token.
pub(crate) const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Returns whether the client requests a WebSocket.
pub(crate) fn is_websocket(head: &Head) -> bool {
    head.text(header::UPGRADE).is_some_and(|upgrade| upgrade.eq_ignore_ascii_case("websocket"))
}
