//! Writes Events with a `count`, like upstream's core v1 recorder.

use api::meta;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tracing::debug;

use super::correlator::{Correlator, Fact, Told, Verdict};
use super::{Event, Sink, shortened};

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
            let fact = Fact {
                object: [event.component, &event.object()].join("\u{1f}"),
                part: event.part("fieldPath").unwrap_or_default().to_owned(),
                kind: event.kind,
                reason: event.reason.clone(),
                message: event.message.clone(),
            };
            if let Verdict::Tell(told) = self.correlator.judge(fact, event.at) {
                self.tell(&event, told).await;
            }
        }
    }

    async fn tell(&mut self, event: &Event, told: Told) {
        if let Some(name) = &told.name {
            let last = meta::time(event.at);
            let patch = json!({ "count": told.count, "lastTimestamp": last, "message": shortened(&told.message) });
            match self.sink.patch(event.namespace(), name, &patch).await {
                // The Event has expired, so create a new one.
                Err(error) if error.code() == 404 => {}
                Err(error) => return debug!(reason = event.reason, %error, "cannot update event count"),
                Ok(_) => return,
            }
        }
        match self.sink.create(&self.object(event, &told)).await {
            Ok(made) => self.correlator.written(&told.slot, meta::name(&made)),
            Err(error) => {
                debug!(reason = event.reason, %error, "cannot write event");
                self.correlator.forget(&told.slot);
            }
        }
    }

    fn object(&self, event: &Event, told: &Told) -> Value {
        let mut source = json!({ "component": event.component });
        if !self.host.is_empty() {
            source["host"] = self.host.as_str().into();
        }
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": event.name(), "namespace": event.namespace() },
            "involvedObject": event.involved, "type": event.kind, "reason": event.reason,
            "message": shortened(&told.message), "source": source, "count": told.count,
            "firstTimestamp": meta::time(told.first), "lastTimestamp": meta::time(event.at),
            "reportingComponent": event.component, "reportingInstance": self.host,
        })
    }
}
