//! Writes Events as series, like upstream's events.k8s.io recorder.
//!
//! The first occurrence creates the Event, and the second turns it into a series. After that, the count is written only
//! periodically and when the series ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::meta;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tracing::debug;

use super::{Event, Sink, shortened};

/// A series ends after this long without an occurrence. Also the interval of that check.
const ENDS_AFTER: Duration = Duration::from_secs(6 * 60);

/// How often an ongoing series is rewritten, so that it does not expire.
const TOLD_EVERY: SignedDuration = SignedDuration::from_mins(30);

/// Maximum number of tracked Events. A full map is cleared, so an Event may then be written twice.
const REMEMBERED_MAX: usize = 4096;

/// Maximum number of concurrent writes. Every scheduled pod has an Event, and concurrent writes share commits.
const WRITES_AT_ONCE: usize = 64;

/// The background task that writes series.
pub(super) struct Writer<S> {
    sink: Arc<S>,
    host: String,
    series: Series,
    writes: JoinSet<()>,
}

/// A series of identical Events.
#[derive(Clone, Debug, PartialEq)]
struct Known {
    /// The first Event, as written.
    event: Value,
    count: u32,
    last: Timestamp,
    told_at: Timestamp,
}

/// Tracks series. The time is passed in as an argument.
#[derive(Debug, Default)]
struct Series(BTreeMap<String, Known>);

impl Series {
    /// Counts an occurrence. Returns the series if it must be written now.
    fn judge(&mut self, key: String, event: Value, now: Timestamp) -> Option<Known> {
        if let Some(known) = self.0.get_mut(&key) {
            known.count += 1;
            known.last = now;
            return (known.count == 2).then(|| known.clone());
        }
        if self.0.len() >= REMEMBERED_MAX {
            self.0.clear();
        }
        let known = Known { event, count: 1, last: now, told_at: now };
        self.0.insert(key, known.clone());
        Some(known)
    }

    /// Returns the series to write now: those that have ended, which are also removed, and those due for a refresh.
    fn due(&mut self, now: Timestamp) -> Vec<Known> {
        let mut due = Vec::new();
        self.0.retain(|_, known| {
            let ended = now.duration_since(known.last).unsigned_abs() >= ENDS_AFTER;
            if known.count > 1 && (ended || now.duration_since(known.told_at) >= TOLD_EVERY) {
                known.told_at = now;
                due.push(known.clone());
            }
            !ended
        });
        due
    }
}

impl Known {
    fn series(&self) -> Value {
        json!({ "count": self.count, "lastObservedTime": meta::micro_time(self.last) })
    }
}

impl<S: Sink> Writer<S> {
    pub(super) fn new(sink: S, host: &str) -> Self {
        Self { sink: sink.into(), host: host.to_owned(), series: Series::default(), writes: JoinSet::new() }
    }

    pub(super) async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        let mut ticks = interval(ENDS_AFTER);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_free = self.writes.len() < WRITES_AT_ONCE;
            tokio::select! {
                Some(_) = self.writes.join_next() => {}
                event = events.recv(), if is_free => {
                    let Some(event) = event else { break };
                    let told = self.series.judge(key(&event), self.object(&event), event.at);
                    self.write(told);
                }
                _ = ticks.tick() => {
                    let due = self.series.due(clock::now());
                    self.write(due);
                }
            }
        }
        while self.writes.join_next().await.is_some() {}
    }

    fn write(&mut self, told: impl IntoIterator<Item = Known>) {
        for known in told {
            self.writes.spawn(write(self.sink.clone(), known));
        }
    }

    fn object(&self, event: &Event) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": event.name(), "namespace": event.namespace() },
            "involvedObject": event.involved, "type": event.kind, "reason": event.reason, "action": event.action,
            "message": shortened(&event.message), "eventTime": meta::micro_time(event.at),
            "reportingComponent": event.component, "reportingInstance": format!("{}-{}", event.component, self.host),
        })
    }
}

async fn write(sink: Arc<impl Sink>, known: Known) {
    let (namespace, name) = (meta::namespace(&known.event), meta::name(&known.event));
    let written = match known.count {
        1 => sink.create(&known.event).await,
        _ => match sink.patch(namespace, name, &json!({ "series": known.series() })).await {
            // The Event has expired or has not been created yet.
            Err(error) if error.code() == 404 => {
                let mut event = known.event.clone();
                event["series"] = known.series();
                sink.create(&event).await
            }
            other => other,
        },
    };
    if let Err(error) = written {
        debug!(%error, name, "cannot write event");
    }
}

/// Upstream's key has the object's resource version instead of the message. The message changes only when something new
/// happens, and not when the same thing is reported.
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
        let mut told = |minute: i64, key: &str| {
            series
                .due(at(minute))
                .iter()
                .map(|one| one.count)
                .chain(series.judge(key.into(), Value::Null, at(minute)).map(|one| one.count))
                .collect::<Vec<_>>()
        };
        assert_eq!([told(0, "a"), told(1, "a"), told(2, "a"), told(3, "b")], [vec![1], vec![2], vec![], vec![1]]);
        let rest: Vec<u32> = (4..32).flat_map(|minute| told(minute, "a")).collect();
        assert_eq!(rest, [29], "after half an hour");
        assert_eq!(told(38, "b"), [31, 1], "one series has ended and the other was removed");
    }
}
