//! Collects what the audit log records about one request, and queues an `audit.k8s.io/v1` Event at each stage.

mod event;
mod queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api_json::{Value, json};
use auth::audit::{Level, Stage, Treatment};
use auth::{Attributes, AuthzResult, User};
use parking_lot::Mutex;

use self::event::Event;
pub(crate) use self::event::{Origin, ResponseStatus};
pub(crate) use self::queue::{EventQueue, count_lines};

/// Maximum size of a recorded body. A larger one is left out, and the event is annotated.
pub(crate) const MAX_BODY_BYTES: usize = 2 << 20;

/// Maximum number of annotations per event.
const MAX_ANNOTATIONS: usize = 64;

/// The audit record of one request. The last event is queued when the last clone is dropped. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct AuditTrail(Option<Arc<Trail>>);

#[derive(Debug)]
struct Trail {
    queue: Arc<EventQueue>,
    treatment: Treatment,
    event: Mutex<Event>,
    has_ended: AtomicBool,
}

impl AuditTrail {
    /// Starts the record of a request. Queues nothing yet.
    pub(crate) fn new(
        queue: &Arc<EventQueue>,
        treatment: Treatment,
        request: &Attributes<'_>,
        origin: &Origin<'_>,
    ) -> Self {
        let event = Mutex::new(Event::new(treatment.level, request, origin));
        Self(Some(Arc::new(Trail { queue: queue.clone(), treatment, event, has_ended: AtomicBool::new(false) })))
    }

    /// Returns the level at which the request is recorded.
    pub(crate) fn level(&self) -> Level {
        self.0.as_ref().map_or(Level::None, |trail| trail.treatment.level)
    }

    /// Returns a value that delays the last event until it is dropped.
    pub(crate) fn guard(&self) -> Option<Arc<dyn std::any::Any + Send + Sync>> {
        self.0.clone().map(|trail| trail as _)
    }

    fn update(&self, change: impl FnOnce(&mut Event)) {
        if let Some(trail) = &self.0 {
            change(&mut trail.event.lock());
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
        self.set_status(|| ResponseStatus::Failure(status));
        if let Some(trail) = &self.0 {
            trail.record(Stage::ResponseStarted);
            trail.has_ended.store(true, Ordering::Relaxed);
        }
    }

    /// Records the outcome of authorization.
    pub(crate) fn set_decision(&self, result: &AuthzResult) {
        self.update(|event| event.decision = Some((result.is_allowed(), result.reason.clone())));
    }

    /// Adds or replaces an annotation. `value` is called only if the request is recorded.
    pub(crate) fn annotate(&self, key: &str, value: impl FnOnce() -> String) {
        self.update(|event| {
            if event.annotations.len() < MAX_ANNOTATIONS {
                event.annotations.insert(key.to_owned(), value());
            }
        });
    }

    /// Adds an item to an annotation that holds a JSON list.
    pub(crate) fn annotate_list(&self, key: &str, item: impl FnOnce() -> Value) {
        self.update(|event| {
            let known = event.annotations.get(key).and_then(|text| serde_json::from_str(text).ok());
            let (mut items, item): (Vec<Value>, _) = (known.unwrap_or_default(), item());
            // A write that is retried is admitted again.
            if items.len() < MAX_ANNOTATIONS && !items.contains(&item) {
                items.push(item);
                event.annotations.insert(key.to_owned(), json!(items).to_string());
            }
        });
    }

    pub(crate) fn set_impersonated(&self, user: &User) {
        self.update(|event| event.impersonated_user = Some(user.to_value()));
    }

    /// Sets `responseStatus`, unless it is already set.
    pub(crate) fn set_status(&self, status: impl FnOnce() -> ResponseStatus) {
        self.update(|event| _ = event.response_status.get_or_insert_with(status));
    }

    /// Completes `objectRef` from an object's metadata. The path of a create has no name.
    pub(crate) fn identify(&self, object: &Value) {
        self.update(|event| event.identify(object));
    }

    /// Records the request body if the level includes it. `body` returns `None` if the body is too large.
    pub(crate) fn set_request(&self, body: impl FnOnce() -> Option<Value>) {
        if self.level() >= Level::Request {
            let body = self.prepared(body());
            self.update(|event| event.request_object = body);
        }
    }

    /// Records the response body if the level includes it. `body` returns `None` if the body is too large.
    pub(crate) fn set_response(&self, body: impl FnOnce() -> Option<Value>) {
        if self.level() >= Level::RequestResponse {
            let body = self.prepared(body());
            self.update(|event| event.response_object = body);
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
        if self.treatment.records(stage) && !self.has_ended.load(Ordering::Relaxed) {
            self.event.lock().encode(stage, clock::now(), |line| self.queue.push(line));
        }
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
        self.event.get_mut().response_status.get_or_insert_with(|| ResponseStatus::Failure(status()));
        self.record(stage);
    }
}
