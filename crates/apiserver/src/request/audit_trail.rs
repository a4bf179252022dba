//! Collects what the audit log records about one request, and queues an `audit.k8s.io/v1` Event at each stage.
//!
//! See <https://kubernetes.io/docs/reference/config-api/apiserver-audit.v1/#audit-k8s-io-v1-Event>.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::IpAddr;
use std::sync::Arc;

use api::meta;
use api_json::{Value, json};
use auth::audit::{Level, Stage, Treatment};
use auth::{Attributes, User};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;

/// Maximum bytes of events that wait for one backend. Further events are dropped and counted, so that a stalled disk or
/// webhook does not stop the API.
const QUEUE_BYTES: usize = 16 << 20;

/// Maximum size of a recorded body. A larger one is left out, and the event is annotated.
pub(crate) const MAX_BODY_BYTES: usize = 2 << 20;

/// Maximum length of a text that the client chooses, such as the user agent.
const MAX_TEXT_BYTES: usize = 1024;

/// Maximum length of the request URI, which contains the command of an exec.
const MAX_URI_BYTES: usize = 16 << 10;

/// Maximum number of annotations per event.
const MAX_ANNOTATIONS: usize = 64;

/// Events as lines of JSON.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    /// The lines, and the number of events that did not fit.
    pending: Mutex<(Vec<u8>, u64)>,
    filled: Notify,
}

impl EventQueue {
    /// Appends complete lines, unless the queue is full.
    pub(crate) fn push(&self, parts: &[&[u8]]) {
        let (lines, dropped) = &mut *self.pending.lock();
        if lines.is_empty() {
            self.filled.notify_one();
        }
        match lines.len() < QUEUE_BYTES {
            true => parts.iter().for_each(|part| lines.extend_from_slice(part)),
            false => *dropped += parts.iter().map(|part| count_lines(part)).sum::<u64>(),
        }
    }

    /// Waits until the queue may have events.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Empties the queue. Returns its lines and the number of dropped events.
    pub(crate) fn take(&self) -> (Vec<u8>, u64) {
        std::mem::take(&mut self.pending.lock())
    }
}

pub(crate) fn count_lines(lines: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', lines).count() as u64
}

/// The facts about a request that authorization does not look at.
pub(crate) struct Origin<'a> {
    pub(crate) id: &'a str,
    pub(crate) uri: &'a str,
    pub(crate) user_agent: &'a str,
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) received: Timestamp,
}

/// The audit record of one request. The last event is queued when the last clone is dropped. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct AuditTrail(Option<Arc<Trail>>);

#[derive(Debug)]
struct Trail {
    queue: Arc<EventQueue>,
    treatment: Treatment,
    /// The JSON of the fields that all stages share, without the closing brace.
    shared_fields: Vec<u8>,
    details: Mutex<Details>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SharedFields<'a> {
    kind: &'static str,
    api_version: &'static str,
    level: Level,
    #[serde(rename = "auditID")]
    audit_id: &'a str,
    #[serde(rename = "requestURI")]
    request_uri: &'a str,
    verb: &'a str,
    user: UserInfo<'a>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "<[_]>::is_empty")]
    source_ips: &'a [IpAddr],
    #[serde(skip_serializing_if = "str::is_empty")]
    user_agent: &'a str,
    request_received_timestamp: MicroTime,
}

#[derive(Serialize)]
struct UserInfo<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    username: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    groups: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra: &'a BTreeMap<String, Vec<String>>,
}

struct MicroTime(Timestamp);

impl Serialize for MicroTime {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:.6}", self.0))
    }
}

/// The fields that become known while the request is handled.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Details {
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_ref: Option<ObjectRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_status: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_object: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_object: Option<Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
    #[serde(skip)]
    has_ended: bool,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectRef {
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    uid: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_group: String,
    api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    resource_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    subresource: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StageFields<'a> {
    stage: Stage,
    stage_timestamp: MicroTime,
    #[serde(flatten)]
    details: &'a Details,
}

fn truncated(text: &str, limit: usize) -> &str {
    &text[..text.floor_char_boundary(limit)]
}

impl AuditTrail {
    /// Starts the record of a request. Queues nothing yet.
    pub(crate) fn new(
        queue: &Arc<EventQueue>,
        treatment: Treatment,
        request: &Attributes<'_>,
        origin: &Origin<'_>,
    ) -> Self {
        let User { name, uid, groups, extra } = request.user;
        let fields = SharedFields {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level: treatment.level,
            audit_id: origin.id,
            request_uri: truncated(origin.uri, MAX_URI_BYTES),
            verb: request.verb,
            user: UserInfo { username: name, uid, groups, extra },
            source_ips: origin.addresses,
            user_agent: truncated(origin.user_agent, MAX_TEXT_BYTES),
            request_received_timestamp: MicroTime(origin.received),
        };
        let mut shared_fields = Vec::with_capacity(512);
        serde_json::to_writer(&mut shared_fields, &fields).expect("writing into memory does not fail");
        shared_fields.pop();
        let own = |text: &str| truncated(text, MAX_TEXT_BYTES).to_owned();
        let object_ref = request.is_resource.then(|| ObjectRef {
            resource: own(request.resource),
            namespace: own(request.namespace),
            name: own(request.name),
            api_group: own(request.group),
            api_version: own(request.version),
            subresource: own(request.subresource),
            ..ObjectRef::default()
        });
        let details = Mutex::new(Details { object_ref, ..Details::default() });
        Self(Some(Arc::new(Trail { queue: queue.clone(), treatment, shared_fields, details })))
    }

    /// Returns the level at which the request is recorded.
    pub(crate) fn level(&self) -> Level {
        self.0.as_ref().map_or(Level::None, |trail| trail.treatment.level)
    }

    /// Returns a value that delays the last event until it is dropped.
    pub(crate) fn guard(&self) -> Option<Arc<dyn std::any::Any + Send + Sync>> {
        self.0.clone().map(|trail| trail as _)
    }

    fn update(&self, change: impl FnOnce(&mut Details)) {
        if let Some(trail) = &self.0 {
            change(&mut trail.details.lock());
        }
    }

    /// Queues an event, unless the policy omits the stage.
    pub(crate) fn record(&self, stage: Stage) {
        if let Some(trail) = &self.0 {
            trail.record(stage);
        }
    }

    /// Queues the only event of a request that failed authentication, as upstream.
    pub(crate) fn record_unauthenticated(&self, status: Value) {
        self.set_status(|| status);
        self.record(Stage::ResponseStarted);
        self.update(|details| details.has_ended = true);
    }

    /// Adds or replaces an annotation. `value` is called only if the request is recorded.
    pub(crate) fn annotate(&self, key: &str, value: impl FnOnce() -> String) {
        self.update(|details| {
            if details.annotations.len() < MAX_ANNOTATIONS {
                details.annotations.insert(key.to_owned(), value());
            }
        });
    }

    /// Adds an item to an annotation that holds a JSON list.
    pub(crate) fn annotate_list(&self, key: &str, item: impl FnOnce() -> Value) {
        self.update(|details| {
            let known = details.annotations.get(key).and_then(|text| serde_json::from_str(text).ok());
            let (mut items, item): (Vec<Value>, _) = (known.unwrap_or_default(), item());
            // A write that is retried is admitted again.
            if items.len() < MAX_ANNOTATIONS && !items.contains(&item) {
                items.push(item);
                details.annotations.insert(key.to_owned(), json!(items).to_string());
            }
        });
    }

    pub(crate) fn set_impersonated(&self, user: &User) {
        self.update(|details| details.impersonated_user = Some(user.to_value()));
    }

    /// Sets `responseStatus`, unless it is already set.
    pub(crate) fn set_status(&self, status: impl FnOnce() -> Value) {
        self.update(|details| _ = details.response_status.get_or_insert_with(status));
    }

    /// Completes `objectRef` from an object's metadata. The path of a create has no name.
    pub(crate) fn identify(&self, object: &Value) {
        self.update(|details| {
            let Some(ObjectRef { name, uid, resource_version, .. }) = &mut details.object_ref else { return };
            for (field, key) in [(name, "name"), (uid, "uid"), (resource_version, "resourceVersion")] {
                if field.is_empty() {
                    *field = truncated(meta::text(object, key), MAX_TEXT_BYTES).to_owned();
                }
            }
        });
    }

    /// Records the request body if the level includes it. `body` returns `None` if the body is too large.
    pub(crate) fn set_request(&self, body: impl FnOnce() -> Option<Value>) {
        if self.level() >= Level::Request {
            let body = self.prepared(body());
            self.update(|details| details.request_object = body);
        }
    }

    /// Records the response body if the level includes it. `body` returns `None` if the body is too large.
    pub(crate) fn set_response(&self, body: impl FnOnce() -> Option<Value>) {
        if self.level() >= Level::RequestResponse {
            let body = self.prepared(body());
            self.update(|details| details.response_object = body);
        }
    }

    fn prepared(&self, body: Option<Value>) -> Option<Value> {
        let Some(mut body) = body else {
            self.annotate("audit.k8s.io/truncated", || "true".to_owned());
            return None;
        };
        if self.0.as_ref().is_some_and(|trail| trail.treatment.omit_managed_fields) {
            let strip = |object: &mut Value| {
                let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
                metadata.map(|metadata| metadata.remove("managedFields"));
            };
            strip(&mut body);
            body.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(strip);
        }
        Some(body).filter(|body| !body.is_null())
    }
}

impl Trail {
    fn record(&self, stage: Stage) {
        let details = self.details.lock();
        if details.has_ended || !self.treatment.records(stage) {
            return;
        }
        let fields = StageFields { stage, stage_timestamp: MicroTime(clock::now()), details: &details };
        let mut text = Vec::with_capacity(512);
        let written = serde_json::to_writer(&mut text, &fields).map_err(Into::into).and_then(|()| writeln!(text));
        written.expect("writing into memory does not fail");
        // Joins the two JSON objects.
        text[0] = b',';
        self.queue.push(&[&self.shared_fields, &text]);
    }
}

impl Drop for Trail {
    fn drop(&mut self) {
        let (stage, code, message) = match std::thread::panicking() {
            true => (Stage::Panic, 500, "the request handler panicked"),
            // The outcome of a write is unknown. 499 is nginx's status for a client that has left.
            false => (Stage::ResponseComplete, 499, "the client closed the connection before the response"),
        };
        let status = || json!({ "metadata": {}, "status": "Failure", "code": code, "message": message });
        self.details.get_mut().response_status.get_or_insert_with(status);
        self.record(stage);
    }
}
