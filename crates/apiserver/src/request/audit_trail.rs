//! Collects what the audit log records about one request, and queues an `audit.k8s.io/v1` Event at each stage.

mod body;
mod event;
mod queue;
mod rate_limit;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api_json::{Value, json};
use auth::audit::{Level, Stage, Treatment};
use auth::{Attributes, AuthzResult, User};
use monitoring_logs::audit::truncate::ANNOTATION as TRUNCATED;
use parking_lot::Mutex;

pub(crate) use self::event::{Event, Origin, ResponseStatus};
pub(crate) use self::queue::{Caller, EventQueue, count_lines};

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
    has_token: bool,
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
        Self(Some(Arc::new(Trail {
            queue: queue.clone(),
            treatment,
            event: Mutex::new(Event::new(treatment.level, request, origin)),
            has_token: body::has_token(request),
            has_ended: AtomicBool::new(false),
        })))
    }

    /// Exempts the remaining events from the limits for anonymous clients.
    pub(crate) fn lift_limits(&self) {
        self.update(|event| event.caller = Caller::Authenticated);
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
            let mut items: Vec<Value> = known.unwrap_or_default();
            let item = item();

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

    /// Returns a body as it is recorded: with tokens redacted, and without managed fields if the policy omits them.
    /// Returns `None` for a null body, and for one that is too large, which also annotates the event as truncated.
    fn prepared(&self, body: Option<Value>) -> Option<Value> {
        let trail = self.0.as_ref()?;
        let caller = trail.event.lock().caller;
        let Some(mut body) = body.filter(|body| body::fits(body, caller)) else {
            self.annotate(TRUNCATED, || "true".to_owned());
            return None;
        };

        if trail.has_token {
            body::redact_token(&mut body);
        }
        if trail.treatment.omit_managed_fields {
            body::remove_managed_fields(&mut body);
        }

        Some(body).filter(|body| !body.is_null())
    }
}

impl Trail {
    fn record(&self, stage: Stage) {
        if self.treatment.records(stage) && !self.has_ended.load(Ordering::Relaxed) {
            let mut event = self.event.lock();
            let caller = event.caller;
            let now = clock::now();
            event.encode(stage, now, |line| self.queue.record(caller, line, now));
        }
    }
}

impl Drop for Trail {
    /// Queues the last event. If no status was recorded, the handler panicked or the client left.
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
