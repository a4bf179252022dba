//! Records Events for this node's components. Identical Events are counted rather than repeated.
//!
//! Each component counts like its upstream counterpart: controllers and kubelets write `count`, and the scheduler
//! writes `series`. Events are best effort, and are dropped if no voter accepts them or the queue is full. See
//! <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/event-v1/>.

use api::kinds::event::CORE_EVENT;
use api::meta;
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use async_trait::async_trait;
use jiff::Timestamp;
use tokio::sync::mpsc;

use crate::Api;

mod correlator;
mod counted;
mod series;

/// Length of the Event queue, as upstream. Further Events are dropped.
const QUEUE_LENGTH: usize = 1000;

/// Maximum number of concurrent writes. They share commits, so a slow disk does not fill the queue.
const CONCURRENT_WRITES: usize = 64;

/// The API's limit on the length of a message, in bytes.
const NOTE_BYTES: usize = 1024;

/// Maximum length of the object name within an Event name, which is limited to 253.
const NAME_BYTES: usize = 220;

/// A single occurrence of an Event.
#[derive(Clone, Debug)]
pub struct Event {
    /// `involvedObject`.
    pub involved: Value,
    /// The reporting component, such as `kubelet`.
    pub component: &'static str,
    /// `Normal` or `Warning`.
    pub kind: &'static str,
    /// The reason, such as `Started`.
    pub reason: String,
    /// The action, such as `Binding`. Only series include it.
    pub action: &'static str,
    /// A human-readable description.
    pub message: String,
    /// When it happened.
    pub at: Timestamp,
}

/// Records Events. Cheap to clone, and never blocks.
#[derive(Clone, Debug)]
pub struct Recorder {
    queue: mpsc::Sender<Event>,
}

/// The destination of Events. The replies are not read, so they may be null.
#[async_trait]
pub trait Sink: Send + Sync + 'static {
    /// Creates an Event.
    async fn create(&self, event: &Value) -> Result<Value, ApiError>;

    /// Updates an Event with a merge patch.
    async fn patch(&self, namespace: &str, name: &str, patch: &Value) -> Result<Value, ApiError>;
}

impl Recorder {
    /// Starts a recorder that writes Events with a `count`. It runs until the last clone is dropped. `host` is the
    /// reporting machine.
    pub fn counted(sink: impl Sink, host: &str) -> Self {
        let (queue, events) = mpsc::channel(QUEUE_LENGTH);
        tokio::spawn(counted::Writer::new(sink, host).run(events));
        Self { queue }
    }

    /// Like [`Self::counted`], but writes Events as series.
    pub fn series(sink: impl Sink, host: &str) -> Self {
        let (queue, events) = mpsc::channel(QUEUE_LENGTH);
        tokio::spawn(series::Writer::new(sink, host).run(events));
        Self { queue }
    }

    /// Records an Event.
    pub fn record(&self, event: Event) {
        // Drop the Event if the queue is full.
        let _ = self.queue.try_send(event);
    }
}

impl Event {
    /// Returns the object's namespace, or `default` for a cluster-scoped object.
    fn namespace(&self) -> &str {
        self.part("namespace").unwrap_or("default")
    }

    /// Returns a unique name for the Event.
    fn name(&self) -> String {
        let name: String = self.part("name").unwrap_or_default().chars().take(NAME_BYTES).collect();
        format!("{name}.{:x}", self.at.as_nanosecond())
    }

    fn part(&self, name: &str) -> Option<&str> {
        self.involved.get(name).and_then(Value::as_str).filter(|part| !part.is_empty())
    }

    /// Returns a key for the involved object. It excludes the resource version, which can change between identical
    /// Events.
    fn object(&self) -> String {
        ["apiVersion", "kind", "namespace", "name", "uid"]
            .map(|name| self.part(name).unwrap_or_default())
            .join("\u{1f}")
    }
}

/// Returns an object reference for `involvedObject`.
pub fn involved(object: &Value) -> Value {
    json!({
        "apiVersion": meta::api_version(object), "kind": meta::kind(object), "name": meta::name(object),
        "namespace": meta::namespace(object), "resourceVersion": meta::resource_version(object), "uid": meta::uid(object),
    })
}

/// Truncates a message to the API's limit.
fn truncated(message: &str) -> String {
    const MORE: &str = " ...";
    if message.len() <= NOTE_BYTES {
        return message.to_owned();
    }

    format!("{}{MORE}", &message[..message.floor_char_boundary(NOTE_BYTES - MORE.len())])
}

/// Writes Events through the node's API client.
#[async_trait]
impl Sink for Api {
    async fn create(&self, event: &Value) -> Result<Value, ApiError> {
        Self::create(self, &CORE_EVENT, meta::namespace(event), event).await
    }

    async fn patch(&self, namespace: &str, name: &str, patch: &Value) -> Result<Value, ApiError> {
        Self::patch(self, &CORE_EVENT, namespace, name, "", patch, PatchType::MergePatch).await
    }
}
