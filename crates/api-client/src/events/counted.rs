//! Writes Events with a `count`, like upstream's core v1 recorder.

use std::collections::BTreeSet;

use api::meta;
use api_json::{Value, json};
use futures::future::join_all;
use tokio::sync::mpsc;
use tracing::debug;

use super::correlator::{Correlator, EventKey, EventWrite, Verdict};
use super::{CONCURRENT_WRITES, Event, Sink, truncated};

/// The result of writing an Event.
enum Outcome {
    Created,
    NotCreated,
    /// The Event existed, whether or not its count could be updated.
    Existed,
}

/// The background task that correlates and writes Events.
pub(super) struct Writer<S> {
    sink: S,
    host: String,
    correlator: Correlator,
}

impl<S: Sink> Writer<S> {
    pub(super) fn new(sink: S, host: &str) -> Self {
        Self { sink, host: host.to_owned(), correlator: Correlator::default() }
    }

    /// Writes the queued Events of different objects together, and those of one object in order.
    pub(super) async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let mut queued: Vec<Event> = Vec::new();
        while events.recv_many(&mut queued, CONCURRENT_WRITES).await > 0 {
            while !queued.is_empty() {
                let mut objects: BTreeSet<String> = BTreeSet::new();
                let (batch, later) = queued.into_iter().partition(|event| objects.insert(event.object()));
                self.write_batch(batch).await;
                queued = later;
            }
        }
    }

    async fn write_batch(&mut self, batch: Vec<Event>) {
        let writes: Vec<(EventWrite, Event)> =
            batch.into_iter().filter_map(|event| Some((self.correlate(&event)?, event))).collect();
        let outcomes = join_all(writes.iter().map(|(to_write, event)| self.write(event, to_write))).await;

        for ((to_write, event), outcome) in writes.iter().zip(outcomes) {
            match outcome {
                Outcome::Created => self.correlator.written(&to_write.slot, &event.name()),
                Outcome::NotCreated => self.correlator.forget(&to_write.slot),
                Outcome::Existed => {}
            }
        }
    }

    /// Returns what to write for an Event, or `None` if the correlator drops it.
    fn correlate(&mut self, event: &Event) -> Option<EventWrite> {
        let event_key = EventKey {
            object: [event.component, &event.object()].join("\u{1f}"),
            part: event.part("fieldPath").unwrap_or_default().to_owned(),
            kind: event.kind,
            reason: event.reason.clone(),
            message: event.message.clone(),
        };
        match self.correlator.correlate(event_key, event.at) {
            Verdict::Write(to_write) => Some(to_write),
            Verdict::Drop => None,
        }
    }

    /// Updates the count of the existing Event if there is one, and otherwise creates the Event.
    async fn write(&self, event: &Event, to_write: &EventWrite) -> Outcome {
        if let Some(name) = &to_write.name {
            let last = meta::time(event.at);
            let patch =
                json!({ "count": to_write.count, "lastTimestamp": last, "message": truncated(&to_write.message) });
            match self.sink.patch(event.namespace(), name, &patch).await {
                // The Event has expired, so create a new one.
                Err(error) if error.code() == 404 => {}
                Err(error) => {
                    debug!(reason = event.reason, %error, "cannot update event count");
                    return Outcome::Existed;
                }
                Ok(_) => return Outcome::Existed,
            }
        }

        match self.sink.create(&self.object(event, to_write)).await {
            Ok(_) => Outcome::Created,
            Err(error) => {
                debug!(reason = event.reason, %error, "cannot write event");
                Outcome::NotCreated
            }
        }
    }

    fn object(&self, event: &Event, to_write: &EventWrite) -> Value {
        let mut source = json!({ "component": event.component });
        if !self.host.is_empty() {
            source["host"] = self.host.as_str().into();
        }

        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": event.name(), "namespace": event.namespace() },
            "involvedObject": event.involved, "type": event.kind, "reason": event.reason,
            "message": truncated(&to_write.message), "source": source, "count": to_write.count,
            "firstTimestamp": meta::time(to_write.first), "lastTimestamp": meta::time(event.at),
            "reportingComponent": event.component, "reportingInstance": self.host,
        })
    }
}

#[cfg(test)]
mod tests {
    use api_common::ApiError;
    use async_trait::async_trait;
    use jiff::Timestamp;

    use super::*;

    /// Reports when each write starts and ends.
    struct Trace(mpsc::Sender<String>);

    impl Trace {
        async fn write(&self, what: String) -> Result<Value, ApiError> {
            self.0.try_send(what).unwrap();
            tokio::task::yield_now().await;
            self.0.try_send("done".to_owned()).unwrap();
            Ok(Value::Null)
        }
    }

    #[async_trait]
    impl Sink for Trace {
        async fn create(&self, event: &Value) -> Result<Value, ApiError> {
            self.write(format!("create {}", meta::name(event))).await
        }

        async fn patch(&self, _: &str, name: &str, patch: &Value) -> Result<Value, ApiError> {
            self.write(format!("count {name} {}", patch["count"])).await
        }
    }

    #[tokio::test]
    async fn writes_objects_concurrently_and_each_in_order() {
        let (queue, events) = mpsc::channel(3);
        for name in ["a", "a", "b"] {
            let event = Event {
                involved: json!({ "name": name }),
                component: "kubelet",
                kind: "Normal",
                reason: "Started".to_owned(),
                action: "",
                message: String::new(),
                at: Timestamp::UNIX_EPOCH,
            };
            queue.try_send(event).unwrap();
        }
        drop(queue);
        let (sender, mut trace) = mpsc::channel(16);
        Writer::new(Trace(sender), "").run(events).await;
        let trace: Vec<String> = std::iter::from_fn(|| trace.try_recv().ok()).collect();
        assert_eq!(trace, ["create a.0", "create b.0", "done", "done", "count a.0 2", "done"]);
    }
}
