//! A parsed API request and its reply. This module depends on no feature module, so all of them can use it.

use std::sync::Arc;

pub use api_common::request::{BodyType, Change, ChangeStream, Items};
use api_json::Value;
use bytes::Bytes;
use jiff::Timestamp;
use store::Record;

use self::admission_warnings::AdmissionWarnings;
use self::audit_trail::AuditTrail;
use self::conversions::Conversions;
use self::route::{Target, Verb};
pub use self::warnings::WARNINGS_MAX;
use self::warnings::Warnings;
use crate::credentials::client_certificates::RequestLifetime;
use crate::http::query::Query;

pub mod admission_warnings;
pub(crate) mod attributes;
pub mod audit_trail;
pub(crate) mod content_type;
pub mod continue_token;
pub mod conversions;
pub mod decode;
pub mod head;
pub mod options;
pub mod route;
pub mod selectors;
pub mod warnings;

/// An authenticated user.
pub type User = auth::User;

/// A request on an object or a collection.
#[derive(Clone, Debug)]
pub struct Request {
    /// The effective user, after impersonation.
    pub user: Arc<User>,
    /// The API verb.
    pub verb: Verb,
    /// The object or collection.
    pub target: Target,
    /// The query parameters.
    pub query: Query,
    /// The request body, which may be empty.
    pub body: Body,
    /// The media type of the body.
    pub body_type: BodyType,
    /// The client's user agent, which provides the default field manager.
    pub user_agent: String,
    /// The leadership term in which a write must be applied, if it is fenced.
    pub term: Option<u64>,
    /// When the request arrived.
    pub now: Timestamp,
    /// Warnings that are sent even if the request fails.
    pub warnings: Warnings,
    /// Warnings from PodSecurity admission, which are sent if the request succeeds.
    pub admission_warnings: AdmissionWarnings,
    /// Ends a watch when the request may no longer continue.
    pub lifetime: RequestLifetime,
    /// The webhook conversions for this request.
    pub conversions: Conversions,
    /// The request's audit record.
    pub audit: AuditTrail,
}

/// The body of a request.
#[derive(Clone, Debug)]
pub enum Body {
    /// Bytes from the network.
    Encoded(Bytes),
    /// JSON from a client in this process.
    Decoded(Value),
}

impl Body {
    /// Returns an empty body.
    #[must_use]
    pub const fn empty() -> Self {
        Self::Encoded(Bytes::new())
    }

    /// Returns the body as a client would have sent it.
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Encoded(bytes) => bytes.clone(),
            Self::Decoded(value) => value.to_string().into(),
        }
    }
}

/// An object in a reply.
#[derive(Clone, Debug)]
pub enum Object {
    /// A store record, whose bytes can be sent without parsing.
    Stored(Arc<Record>),
    /// An object in its served form.
    Served(Value),
}

/// The content of a reply.
#[derive(Debug)]
pub enum Payload {
    /// One object.
    Object(Object),
    /// A collection.
    List(Items),
    /// A stream of changes.
    Watch(Box<dyn ChangeStream>),
}

/// A successful response.
#[derive(Debug)]
pub struct Reply {
    /// 200, 201 or 202.
    pub code: u16,
    /// The content.
    pub payload: Payload,
    /// Texts for `Warning: 299`.
    pub warnings: Vec<String>,
}

impl Reply {
    /// 200 with an object.
    #[must_use]
    pub fn ok(object: Object) -> Self {
        Self { code: 200, payload: Payload::Object(object), warnings: Vec::new() }
    }

    /// 201 with an object.
    #[must_use]
    pub fn created(object: Object) -> Self {
        Self { code: 201, ..Self::ok(object) }
    }

    /// Adds warnings, up to [`WARNINGS_MAX`] in total.
    #[must_use]
    pub fn warn(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        self.warnings.extend(warnings.into_iter().take(WARNINGS_MAX.saturating_sub(self.warnings.len())));
        self
    }
}
