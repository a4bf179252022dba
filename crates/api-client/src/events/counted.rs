//! Writes Events with a `count`, like upstream's core v1 recorder.

use api::meta;
use api_json::{Value, json};
use tokio::sync::mpsc;
use tracing::debug;

use super::correlator::{Correlator, EventKey, EventWrite, Verdict};
use super::{Event, Sink, truncated};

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

    pub(super) async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        while let Some(event) = events.recv().await {
            let event_key = EventKey {
                object: [event.component, &event.object()].join("\u{1f}"),
                part: event.part("fieldPath").unwrap_or_default().to_owned(),
                kind: event.kind,
                reason: event.reason.clone(),
                message: event.message.clone(),
            };
            if let Verdict::Write(to_write) = self.correlator.correlate(event_key, event.at) {
                self.write(&event, to_write).await;
            }
        }
    }

    async fn write(&mut self, event: &Event, to_write: EventWrite) {
        if let Some(name) = &to_write.name {
            let last = meta::time(event.at);
            let patch =
                json!({ "count": to_write.count, "lastTimestamp": last, "message": truncated(&to_write.message) });
            match self.sink.patch(event.namespace(), name, &patch).await {
                // The Event has expired, so create a new one.
                Err(error) if error.code() == 404 => {}
                Err(error) => return debug!(reason = event.reason, %error, "cannot update event count"),
                Ok(_) => return,
            }
        }
        match self.sink.create(&self.object(event, &to_write)).await {
            Ok(_) => self.correlator.written(&to_write.slot, &event.name()),
            Err(error) => {
                debug!(reason = event.reason, %error, "cannot write event");
                self.correlator.forget(&to_write.slot);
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
