//! Writes Events as series, like upstream's events.k8s.io recorder.
//!
//! The first occurrence creates the Event, and the second turns it into a series. After that, the count is written only
//! periodically and when the series ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::meta;
use api_json::{Value, json};
use jiff::{SignedDuration, Timestamp};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tracing::debug;

use super::{CONCURRENT_WRITES, Event, Sink, truncated};

/// A series ends after this long without an occurrence. Also the interval of that check.
const IDLE_TIMEOUT: Duration = Duration::from_secs(6 * 60);

/// How often an ongoing series is rewritten, so that it does not expire.
const REFRESH_INTERVAL: SignedDuration = SignedDuration::from_mins(30);

/// Maximum number of tracked Events. A full map is cleared, so an Event may then be written twice.
const MAX_ENTRIES: usize = 4096;

/// The background task that writes series.
pub(super) struct Writer<S> {
    sink: Arc<S>,
    host: String,
    series: Series,
    writes: JoinSet<()>,
}

/// A series of identical Events.
#[derive(Clone, Debug, PartialEq)]
struct SeriesState {
    /// The first Event, as written.
    event: Value,
    count: u32,
    last: Timestamp,
    written_at: Timestamp,
}

/// Tracks series. The time is passed in as an argument.
#[derive(Debug, Default)]
struct Series(BTreeMap<String, SeriesState>);

impl Series {
    /// Counts an occurrence. Returns the series if it must be written now.
    fn observe(&mut self, key: String, event: Value, now: Timestamp) -> Option<SeriesState> {
        if let Some(state) = self.0.get_mut(&key) {
            state.count += 1;
            state.last = now;
            return (state.count == 2).then(|| state.clone());
        }

        if self.0.len() >= MAX_ENTRIES {
            self.0.clear();
        }

        let state = SeriesState { event, count: 1, last: now, written_at: now };
        self.0.insert(key, state.clone());
        Some(state)
    }

    /// Returns the series to write now: those that have ended, which are also removed, and those due for a refresh.
    fn due(&mut self, now: Timestamp) -> Vec<SeriesState> {
        let mut due = Vec::new();
        self.0.retain(|_, state| {
            let ended = now.duration_since(state.last).unsigned_abs() >= IDLE_TIMEOUT;
            if state.count > 1 && (ended || now.duration_since(state.written_at) >= REFRESH_INTERVAL) {
                state.written_at = now;
                due.push(state.clone());
            }
            !ended
        });
        due
    }
}

impl SeriesState {
    fn series(&self) -> Value {
        json!({ "count": self.count, "lastObservedTime": meta::micro_time(self.last) })
    }
}

impl<S: Sink> Writer<S> {
    pub(super) fn new(sink: S, host: &str) -> Self {
        Self { sink: sink.into(), host: host.to_owned(), series: Series::default(), writes: JoinSet::new() }
    }

    pub(super) async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let mut ticks = interval(IDLE_TIMEOUT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let is_free = self.writes.len() < CONCURRENT_WRITES;
            tokio::select! {
                Some(_) = self.writes.join_next() => {}
                event = events.recv(), if is_free => {
                    let Some(event) = event else { break };
                    let to_write = self.series.observe(key(&event), self.object(&event), event.at);
                    self.write(to_write);
                }
                _ = ticks.tick() => {
                    let due = self.series.due(clock::now());
                    self.write(due);
                }
            }
        }

        while self.writes.join_next().await.is_some() {}
    }

    fn write(&mut self, to_write: impl IntoIterator<Item = SeriesState>) {
        for state in to_write {
            self.writes.spawn(write(self.sink.clone(), state));
        }
    }

    fn object(&self, event: &Event) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": event.name(), "namespace": event.namespace() },
            "involvedObject": event.involved, "type": event.kind, "reason": event.reason, "action": event.action,
            "message": truncated(&event.message), "eventTime": meta::micro_time(event.at),
            "reportingComponent": event.component, "reportingInstance": format!("{}-{}", event.component, self.host),
        })
    }
}

/// Creates the Event on its first occurrence, and otherwise updates its series. A failure is only logged.
async fn write(sink: Arc<impl Sink>, state: SeriesState) {
    let namespace = meta::namespace(&state.event);
    let name = meta::name(&state.event);
    let written = match state.count {
        1 => sink.create(&state.event).await,
        _ => match sink.patch(namespace, name, &json!({ "series": state.series() })).await {
            // The Event has expired or has not been created yet.
            Err(error) if error.code() == 404 => {
                let mut event = state.event.clone();
                event["series"] = state.series();
                sink.create(&event).await
            }
            other => other,
        },
    };

    if let Err(error) = written {
        debug!(%error, name, "cannot write event");
    }
}

/// Returns the key that Events of one series share. It includes the message where upstream has the object's resource
/// version, so that the same report about a changed object continues its series.
fn key(event: &Event) -> String {
    [event.kind, event.action, &event.reason, &event.object(), &event.message].join("\u{1f}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_series_at_start_refresh_and_end() {
        let at = |minute: i64| Timestamp::from_second(60 * minute).expect("a time");
        let mut series = Series::default();
        let mut to_write = |minute: i64, key: &str| {
            series
                .due(at(minute))
                .iter()
                .map(|one| one.count)
                .chain(series.observe(key.into(), Value::Null, at(minute)).map(|one| one.count))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            [to_write(0, "a"), to_write(1, "a"), to_write(2, "a"), to_write(3, "b")],
            [vec![1], vec![2], vec![], vec![1]]
        );
        let rest: Vec<u32> = (4..32).flat_map(|minute| to_write(minute, "a")).collect();
        assert_eq!(rest, [29], "after half an hour");
        assert_eq!(to_write(38, "b"), [31, 1], "one series has ended and the other was removed");
    }
}
