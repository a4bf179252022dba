//! The one path of every request on an object, whoever sends it: from [`Request`] to [`Reply`].
//! Authorization comes first, then the verb. HTTP is in front of it ([`crate::serve`]), or nothing is ([`crate::client`]).

use std::sync::Arc;

use api::kinds::endpoints::ENDPOINTS;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use store::{Record, Revision};

use crate::{
    admission::plugins::pod_security::Remarks,
    authorizer,
    conversion::{self, Conversions},
    credentials::client_certificates::Lease,
    http::query::Query,
    request::route::{Target, Verb},
    state::ServerState,
    status::ApiError,
    verbs::{self, watch::Feed},
};

/// Warnings of one response. Each is an HTTP header, and clients limit the size of those.
pub const WARNINGS_MAX: usize = 256;

/// Who asks.
pub type User = auth::User;

/// Media type of a request's body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BodyType {
    /// JSON.
    #[default]
    Json,
    /// YAML, or JSON, which is YAML.
    Yaml,
    /// Protobuf, of a built-in kind.
    Protobuf,
    /// RFC 6902.
    JsonPatch,
    /// RFC 7396.
    MergePatch,
    /// Kubernetes strategic merge patch.
    StrategicPatch,
    /// Server-side apply.
    Apply,
}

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

/// A collection at one revision.
#[derive(Clone, Debug)]
pub struct Items {
    /// The collection's revision.
    pub revision: Revision,
    /// Its objects, in key order.
    pub records: Vec<Arc<Record>>,
    /// Where to go on; empty at the end.
    pub continue_token: String,
    /// How many are left after this page, where known.
    pub remaining: Option<usize>,
}

/// What an answer says.
#[derive(Debug)]
pub enum Answer {
    /// One object.
    Object(Object),
    /// A collection.
    List(Items),
    /// Changes, until either side ends it.
    Watch(Box<Feed>),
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

/// Authorizes and answers one request.
///
/// # Errors
/// What the client is to be told.
pub async fn run(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    if !request.target.serves(request.verb) {
        return Err(ApiError::method_not_allowed());
    }
    authorizer::resource(shared, &request).await?;
    answer(shared, request).await
}

/// Answers one request that is authorized.
///
/// # Errors
/// What the client is to be told.
pub(crate) async fn answer(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let old = deprecated(&request);
    let remarks = request.remarks.clone();
    let kind = request.target.kind;
    let reply = verbs::answer(shared, request).await?;
    let reply = match kind.hooks.custom.is_some_and(|custom| custom.converts) {
        true => Box::pin(conversion::reply(shared, kind, reply)).await?,
        false => reply,
    };
    Ok(reply.warn(old).warn(remarks.warnings(shared).await))
}

/// Tells a client that the kind it asks for, or this version of it, has a successor.
fn deprecated(request: &Request) -> Option<String> {
    const WARNING: &str = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
    let kind = request.target.kind;
    let own = kind.hooks.custom.and_then(|custom| custom.deprecation);
    own.or_else(|| std::ptr::eq(kind, &ENDPOINTS).then_some(WARNING)).map(str::to_owned)
}
