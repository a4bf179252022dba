//! The head of an HTTP request, and the connection that it arrived on.

use std::net::IpAddr;

use auth::{certificate::Certificate, user::CertificateError};
use http::{HeaderMap, Method, Uri, header};

use super::route;
use crate::http::{
    accept::{self, Encoding},
    query::{Query, decode},
};

/// What is remembered of a connection.
#[derive(Debug, Default)]
pub struct Session {
    /// Its client certificate, or why that names nobody.
    pub certificate: Option<Result<Certificate, CertificateError>>,
    /// Where it comes from, if that is known.
    pub client: Option<IpAddr>,
}

impl Session {
    /// The certificate, if it names somebody.
    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref().and_then(|read| read.as_ref().ok())
    }
}

/// A request's head, taken apart once.
pub(crate) struct Head {
    pub(crate) method: Method,
    /// As the client wrote it.
    pub(crate) uri: Uri,
    pub(crate) path: String,
    pub(crate) segments: Vec<String>,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
}

impl Head {
    pub(crate) fn of(parts: http::request::Parts) -> Self {
        let path = parts.uri.path();
        Self {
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

    /// How the client reads a Status, or a document that has no other views.
    pub(crate) fn encoding(&self) -> Encoding {
        accept::whole(self.text(header::ACCEPT))
    }
}

/// A WebSocket protocol that carries a client's token: its beginning.
pub(crate) const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Whether the client wants a WebSocket.
pub(crate) fn is_websocket(head: &Head) -> bool {
    head.text(header::UPGRADE).is_some_and(|upgrade| upgrade.eq_ignore_ascii_case("websocket"))
}
