//! A parsed API request and its reply. This module imports no feature, so every feature can use it.

use std::sync::Arc;

pub use api_common::request::{BodyType, Change, ChangeStream, Items};
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use store::Record;

use self::{
    conversions::Conversions,
    remarks::Remarks,
    route::{Target, Verb},
};
use crate::{credentials::client_certificates::Lease, http::query::Query};

pub(crate) mod attributes;
pub(crate) mod content_type;
pub mod continue_token;
pub mod conversions;
pub mod decode;
pub mod head;
pub mod options;
pub mod remarks;
pub mod route;
pub mod selectors;

/// Warnings of one response. Each is an HTTP header, and clients limit the size of those.
pub const WARNINGS_MAX: usize = 256;

/// Who asks.
pub type User = auth::User;

/// One request on an object or a collection.
#[derive(Clone, Debug)]
pub struct Request {
    /// Who asks, after impersonation.
    pub user: Arc<User>,
    /// What is to be done.
    pub verb: Verb,
    /// To what.
    pub target: Target,
    /// Its options, as in a URL.
    pub query: Query,
    /// What was sent along; empty if nothing.
    pub body: Bytes,
    /// How that is written.
    pub body_type: BodyType,
    /// The client's name for itself: the default field manager.
    pub user_agent: String,
    /// Leadership term in which a write must be applied, if it matters.
    pub term: Option<u64>,
    /// When it came.
    pub now: Timestamp,
    /// What admission has to say to whoever asks.
    pub remarks: Remarks,
    /// How long a watch may last.
    pub lease: Lease,
    /// What was converted for it.
    pub conversions: Conversions,
}

/// An object in an answer.
#[derive(Clone, Debug)]
pub enum Object {
    /// As stored, in storage form; its bytes need no parsing.
    Stored(Arc<Record>),
    /// In served form.
    Made(Value),
}

/// What an answer says.
#[derive(Debug)]
pub enum Answer {
    /// One object.
    Object(Object),
    /// A collection.
    List(Items),
    /// Changes, until either side ends it.
    Watch(Box<dyn ChangeStream>),
}

/// An answer that says yes.
#[derive(Debug)]
pub struct Reply {
    /// 200, 201 or 202.
    pub code: u16,
    /// What it says.
    pub answer: Answer,
    /// Texts for `Warning: 299`.
    pub warnings: Vec<String>,
}

impl Reply {
    /// 200 with an object.
    #[must_use]
    pub fn ok(object: Object) -> Self {
        Self { code: 200, answer: Answer::Object(object), warnings: Vec::new() }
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
