//! Events that parts of this node tell people of through the API: equal ones are counted, not repeated. Main type: [`Recorder`].
//!
//! There are two ways to count, each part has that of its upstream twin: controllers and kubelets write a `count`
//! (`counted`), the scheduler writes `series`. Events are hints: where no voter takes them, or too many wait, they are lost.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/event-v1/>.

use api::kinds::event::CORE_EVENT;
use api::meta;
use api_common::ApiError;
use api_common::client::PatchType;
use async_trait::async_trait;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::Api;

mod correlator;
mod counted;
mod series;

/// Events that wait to be written; upstream's number. More are lost.
const WAITING_MAX: usize = 1000;

/// Bytes of an event's message; the API allows no more.
const NOTE_BYTES: usize = 1024;

/// Bytes of an object's name in its events' names, which have room for 253.
const NAME_BYTES: usize = 220;

/// An event, before it is counted.
#[derive(Clone, Debug)]
pub struct Event {
    /// `involvedObject`.
    pub involved: Value,
    /// Who tells it, as `kubelet`.
    pub component: &'static str,
    /// `Normal` or `Warning`.
    pub kind: &'static str,
    /// As `Started`.
    pub reason: String,
    /// What was being done, as `Binding`; only series tell it.
    pub action: &'static str,
    /// For people.
    pub message: String,
    /// When it happened.
    pub at: Timestamp,
}

/// Takes events. Cheap to clone; never blocks.
#[derive(Clone, Debug)]
pub struct Recorder {
    waiting: mpsc::Sender<Event>,
}

/// Where events are written.
#[async_trait]
pub trait Sink: Send + Sync + 'static {
    /// Creates one.
    async fn create(&self, event: &Value) -> Result<Value, ApiError>;

    /// Changes one, by a merge patch.
    async fn patch(&self, namespace: &str, name: &str, patch: &Value) -> Result<Value, ApiError>;
}

impl Recorder {
    /// Starts what writes events with a `count`, until the last clone is dropped; `host` is the machine that tells them.
    pub fn counted(sink: impl Sink, host: &str) -> Self {
        let (waiting, events) = mpsc::channel(WAITING_MAX);
        tokio::spawn(counted::Writer::new(sink, host).run(events));
        Self { waiting }
    }

    /// Starts what writes events as series, likewise.
    pub fn series(sink: impl Sink, host: &str) -> Self {
        let (waiting, events) = mpsc::channel(WAITING_MAX);
        tokio::spawn(series::Writer::new(sink, host).run(events));
        Self { waiting }
    }

    /// Records an event.
    pub fn record(&self, event: Event) {
        // Full: it is lost.
        let _ = self.waiting.try_send(event);
    }
}

impl Event {
    /// Where it is stored: with its object, or with those of the cluster.
    fn namespace(&self) -> &str {
        self.part("namespace").unwrap_or("default")
    }

    /// A name that no other event has.
    fn name(&self) -> String {
        let name: String = self.part("name").unwrap_or_default().chars().take(NAME_BYTES).collect();
        format!("{name}.{:x}", self.at.as_nanosecond())
    }

    fn part(&self, name: &str) -> Option<&str> {
        self.involved.get(name).and_then(Value::as_str).filter(|part| !part.is_empty())
    }

    /// What tells involved objects apart; no version, which changes under the same news.
    fn object(&self) -> String {
        ["apiVersion", "kind", "namespace", "name", "uid"]
            .map(|name| self.part(name).unwrap_or_default())
            .join("\u{1f}")
    }
}

/// A reference to an object as events have it.
pub fn involved(object: &Value) -> Value {
    json!({
        "apiVersion": meta::api_version(object), "kind": meta::kind(object), "name": meta::name(object),
        "namespace": meta::namespace(object), "resourceVersion": meta::resource_version(object), "uid": meta::uid(object),
    })
}

/// As much of a message as an event holds.
fn shortened(message: &str) -> String {
    const MORE: &str = " ...";
    if message.len() <= NOTE_BYTES {
        return message.to_owned();
    }
    format!("{}{MORE}", &message[..message.floor_char_boundary(NOTE_BYTES - MORE.len())])
}

/// The API as a node asks it.
#[async_trait]
impl Sink for Api {
    async fn create(&self, event: &Value) -> Result<Value, ApiError> {
        Self::create(self, &CORE_EVENT, meta::namespace(event), event).await
    }

    async fn patch(&self, namespace: &str, name: &str, patch: &Value) -> Result<Value, ApiError> {
        Self::patch(self, &CORE_EVENT, namespace, name, "", patch, PatchType::MergePatch).await
    }
}
