//! The `mesh/rpc/1` messages between a node and a voter: a [`Request`], answered by a [`Reply`] or a stream of
//! [`WireEvent`]. Each is one frame of versioned JSON. Fields may only be added, and a sample of every version must
//! always decode.

use api::kinds::{self, Kind};
use api::status::Status;
use api_common::ApiError;
use api_common::client::PatchType;
use api_common::request::Verb;
use api_json::Value;
use auth::User;
use bytes::Bytes;
use net_cluster::declare_calls;
use net_cluster::rpc::{CallError, Encoding, Hold, Json, Many, Then};
use serde::{Deserialize, Serialize};

use super::object::Object;

/// The version of this wire format.
pub const VERSION: u32 = 1;

/// Maximum request size in bytes: the largest API object plus its options.
pub const REQUEST_LIMIT: usize = 4 << 20;

declare_calls! {
    /// Makes an API request as the caller's node.
    pub(crate) API_CALL = Rpc 0x020 for Members: RequestFrame => Json<Reply>;

    /// Watches a collection as the caller's node.
    pub(crate) API_WATCH = Rpc 0x021 for Members: Then<RequestFrame, Hold> => Many<EventBatch>;
}

pub(crate) type RequestFrame = Json<Request, REQUEST_LIMIT>;

/// A JSON array of [`WireEvent`].
pub(crate) enum EventBatch {
    Events(Vec<WireEvent>),
    /// The finished array. A voter encodes each event only once for all members that watch it.
    Encoded(Bytes),
}

impl EventBatch {
    pub(crate) fn into_events(self) -> Result<Vec<WireEvent>, CallError> {
        match self {
            Self::Events(events) => Ok(events),
            Self::Encoded(frame) => Json::<Vec<WireEvent>>::decode(frame),
        }
    }
}

impl Encoding for EventBatch {
    type Message = Self;

    fn encode(batch: &Self) -> Result<Bytes, CallError> {
        match batch {
            Self::Events(events) => Json::<Vec<WireEvent>>::encode(events),
            Self::Encoded(frame) => Ok(frame.clone()),
        }
    }

    fn decode(frame: Bytes) -> Result<Self, CallError> {
        Self::Encoded(frame).into_events().map(Self::Events)
    }
}

/// The identity with which a node calls the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ApiIdentity {
    /// The kubelet, `system:node:<name>`.
    #[default]
    Kubelet,
    /// The service proxy, `system:kube-proxy`, which reads all Services and EndpointSlices.
    Proxy,
    /// The network policy enforcer, `system:network-policy`, which watches all policies, namespaces and pods. It
    /// receives only the fields that policies need.
    Policies,
}

impl ApiIdentity {
    /// Returns the user of this identity on `node`.
    pub fn user(self, node: &str) -> User {
        match self {
            Self::Kubelet => User::node(node),
            Self::Proxy => User::new("system:kube-proxy", &[auth::user::AUTHENTICATED]),
            Self::Policies => User::new("system:network-policy", &[auth::user::AUTHENTICATED]),
        }
    }

    /// Returns the field manager of its writes.
    pub fn agent(self) -> &'static str {
        match self {
            Self::Kubelet => "kubelet",
            Self::Proxy => "kube-proxy",
            Self::Policies => "network-policy",
        }
    }
}

/// An API call, independent of where it is executed.
#[derive(Clone, Debug)]
pub struct Call {
    /// The caller's identity.
    pub identity: ApiIdentity,
    /// The API verb.
    pub verb: Verb,
    /// The kind.
    pub kind: Kind,
    /// The namespace. Empty for all namespaces and for cluster-scoped kinds.
    pub namespace: String,
    /// The object name. Empty for a collection.
    pub name: String,
    /// The subresource, such as `status`, or empty.
    pub subresource: String,
    /// The query parameters.
    pub parameters: Vec<(String, String)>,
    /// The patch format.
    pub patch: PatchType,
    /// The request body, or null.
    pub body: Value,
}

impl Call {
    /// Creates a call without a subresource, parameters or body.
    pub fn new(verb: Verb, kind: &Kind, namespace: &str, name: &str) -> Self {
        Self {
            identity: ApiIdentity::Kubelet,
            verb,
            kind: kind.clone(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            subresource: String::new(),
            parameters: Vec::new(),
            patch: PatchType::Json,
            body: Value::Null,
        }
    }
}

/// A [`Call`] on the wire.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    version: u32,
    #[serde(default)]
    face: ApiIdentity,
    verb: String,
    group: String,
    api_version: String,
    plural: String,
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    part: String,
    #[serde(default)]
    parameters: Vec<(String, String)>,
    #[serde(default)]
    patch: String,
    #[serde(default)]
    body: Value,
}

/// The response to `API_CALL`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reply {
    /// Success, with an object or a `List`.
    Done(Value),
    /// An API error.
    Refused(Box<Status>),
    /// This node is not serving the API. Try another.
    Elsewhere,
}

/// One event in the response to `API_WATCH`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WireEvent {
    /// The object was added or modified.
    Put(Object),
    /// The object was deleted or no longer matches. Holds its last state.
    Gone(Object),
    /// All changes up to a revision have been delivered.
    Bookmark {
        /// The revision reached.
        revision: u64,
        /// Whether this bookmark ends the initial list.
        initial: bool,
    },
    /// The watch failed. This is the last event.
    Failed(Box<Status>),
    /// This node is not serving the API. Try another.
    Elsewhere,
}

/// A watch event.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// The object was added or modified.
    Put(Object),
    /// The object was deleted or no longer matches. Holds its last state.
    Deleted(Object),
    /// See [`WireEvent::Bookmark`].
    Bookmark {
        /// The revision reached.
        revision: u64,
        /// Whether this bookmark ends the initial list.
        initial: bool,
    },
    /// The watch failed. This is the last event.
    Failed(ApiError),
}

impl From<WatchEvent> for WireEvent {
    fn from(event: WatchEvent) -> Self {
        match event {
            WatchEvent::Put(object) => Self::Put(object),
            WatchEvent::Deleted(object) => Self::Gone(object),
            WatchEvent::Bookmark { revision, initial } => Self::Bookmark { revision, initial },
            WatchEvent::Failed(error) => Self::Failed(error.status),
        }
    }
}

/// An error decoding a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The request is from a newer release.
    #[error("request version {0} is unknown to this release: upgrade this node")]
    Version(u32),
    /// The request names something that this node does not know.
    #[error("{what} {value:?} is unknown to this node")]
    Unknown {
        /// The field, such as `verb`.
        what: &'static str,
        /// The unknown value.
        value: String,
    },
}

const VERBS: &[Verb] = &[Verb::Get, Verb::List, Verb::Watch, Verb::Create, Verb::Update, Verb::Patch, Verb::Delete];

const PATCHES: &[(&str, PatchType)] = &[
    ("", PatchType::Json),
    ("json", PatchType::JsonPatch),
    ("merge", PatchType::MergePatch),
    ("strategic", PatchType::StrategicPatch),
    ("apply", PatchType::Apply),
];

impl From<&Call> for Request {
    fn from(call: &Call) -> Self {
        let patch = PATCHES.iter().find(|(_, patch)| *patch == call.patch).map_or("", |(name, _)| name);
        Self {
            version: VERSION,
            face: call.identity,
            verb: call.verb.as_str().to_owned(),
            group: call.kind.group().to_owned(),
            api_version: call.kind.version().to_owned(),
            plural: call.kind.plural().to_owned(),
            namespace: call.namespace.clone(),
            name: call.name.clone(),
            part: call.subresource.clone(),
            parameters: call.parameters.clone(),
            patch: patch.to_owned(),
            body: call.body.clone(),
        }
    }
}

impl TryFrom<Request> for Call {
    type Error = WireError;

    fn try_from(request: Request) -> Result<Self, WireError> {
        if request.version > VERSION {
            return Err(WireError::Version(request.version));
        }

        let unknown = |what, value: &str| WireError::Unknown { what, value: value.to_owned() };
        let verb = VERBS.iter().find(|verb| verb.as_str() == request.verb);
        let kind = kinds::by_resource(&request.group, &request.api_version, &request.plural);
        let patch = PATCHES.iter().find(|(name, _)| *name == request.patch);
        Ok(Self {
            identity: request.face,
            verb: *verb.ok_or_else(|| unknown("verb", &request.verb))?,
            kind: kind.ok_or_else(|| unknown("resource", &request.plural))?.clone(),
            patch: patch.ok_or_else(|| unknown("patch type", &request.patch))?.1,
            namespace: request.namespace,
            name: request.name,
            subresource: request.part,
            parameters: request.parameters,
            body: request.body,
        })
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn requests_round_trip_and_version_1_sample_decodes() {
        let mut call = Call::new(Verb::Patch, &kinds::node::NODE, "", "n1");
        (call.subresource, call.patch, call.body) = ("status".into(), PatchType::StrategicPatch, json!({ "a": 1 }));
        let sample = r#"{"version":1,"face":"kubelet","verb":"patch","group":"","apiVersion":"v1","plural":"nodes","namespace":"","name":"n1","part":"status","parameters":[],"patch":"strategic","body":{"a":1}}"#;
        let request = Request::from(&call);
        assert_eq!(serde_json::to_string(&request).unwrap(), sample);
        let back = Call::try_from(serde_json::from_str::<Request>(sample).unwrap()).unwrap();
        assert_eq!((back.name.as_str(), back.subresource.as_str(), back.kind.plural()), ("n1", "status", "nodes"));
        assert_eq!((back.patch, back.body), (PatchType::StrategicPatch, json!({ "a": 1 })));
    }

    #[test]
    fn response_format_is_stable() {
        let check = |encoded: WireEvent, text: &str| {
            assert_eq!(serde_json::to_string(&encoded).unwrap(), text);
            assert_eq!(serde_json::from_str::<WireEvent>(text).unwrap(), encoded);
        };
        check(WireEvent::Put(json!({}).into()), r#"{"put":{}}"#);
        check(WireEvent::Bookmark { revision: 7, initial: true }, r#"{"bookmark":{"revision":7,"initial":true}}"#);
        check(WireEvent::Elsewhere, r#""elsewhere""#);
        assert_eq!(serde_json::to_string(&Reply::Done(json!(1))).unwrap(), r#"{"done":1}"#);
    }

    #[test]
    fn errors_name_the_unknown_value() {
        let request = Request { version: 9, ..Request::from(&Call::new(Verb::Get, &kinds::node::NODE, "", "")) };
        assert_eq!(Call::try_from(request.clone()).unwrap_err(), WireError::Version(9));
        let request = Request { version: 1, plural: "gadgets".into(), ..request };
        assert!(Call::try_from(request).unwrap_err().to_string().contains("gadgets"));
    }
}
