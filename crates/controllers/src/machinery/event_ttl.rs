//! Expires Events a fixed time after their last write, as upstream does with etcd leases.
//!
//! Events are ordered by their last write, so each pass reads only the expired ones and the next one. Unlike a
//! controller, this component is stateful. A new leader rebuilds the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::meta;
use api_json::Value;
use api_views::Event;
use jiff::{SignedDuration, Timestamp};

use crate::Object;

/// The number of Events deleted per transaction: enough to keep up with writers, but few enough not to delay them.
pub const BATCH: usize = 200;

/// An Event's storage key.
type Key = Arc<str>;

/// All Events, ordered by the revision of their last write. Uses about 50 bytes per Event.
#[derive(Debug)]
pub struct Expiry {
    /// The time of each Event's last write, once known.
    events: BTreeMap<(u64, Key), Option<Timestamp>>,
    /// The start time. It caps the timestamps of Events that already existed.
    since: Timestamp,
}

/// The Events to delete now, and when to check again.
#[derive(Debug, PartialEq, Eq)]
pub struct Due {
    /// The Events to delete, provided they are still at these revisions.
    pub expired: Vec<(u64, Key)>,
    /// When the next Event expires, or `None` if there is none.
    pub next: Option<Timestamp>,
}

impl Expiry {
    /// Creates an empty tracker.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self { events: BTreeMap::new(), since: now }
    }

    /// Tracks an Event that existed at startup. Its write time is read from its own timestamps.
    pub fn on_existing(&mut self, revision: u64, key: Key) {
        self.events.insert((revision, key), None);
    }

    /// Tracks an Event that was just written.
    pub fn on_write(&mut self, revision: u64, key: Key, now: Timestamp) {
        self.events.insert((revision, key), Some(now));
    }

    /// Stops tracking a revision of an Event that was rewritten or deleted.
    pub fn forget(&mut self, revision: u64, key: &Key) {
        self.events.remove(&(revision, key.clone()));
    }

    /// Returns up to [`BATCH`] Events last written more than `ttl` ago. They stay tracked until [`Expiry::forget`] is
    /// called.
    pub fn due(&mut self, now: Timestamp, ttl: SignedDuration, read: impl Fn(&str) -> Option<Object>) -> Due {
        let mut due = Due { expired: Vec::new(), next: None };
        for ((revision, key), written) in &mut self.events {
            let stored_time = || read(key).and_then(|event| last_write(&event)).unwrap_or(self.since).min(self.since);
            let expires_at = written.get_or_insert_with(stored_time).saturating_add(ttl).unwrap_or(Timestamp::MAX);
            if expires_at > now || due.expired.len() == BATCH {
                due.next = Some(expires_at);
                break;
            }
            due.expired.push((*revision, key.clone()));
        }
        due
    }
}

/// Returns the latest timestamp in the Event.
fn last_write(event: &Value) -> Option<Timestamp> {
    let event = Event::of(event);
    let metadata = event.metadata();

    let times = [
        metadata.creation_timestamp(),
        event.event_time(),
        event.last_timestamp(),
        event.series().last_observed_time(),
    ];
    let managed = metadata.managed_fields().iter().map(|entry| entry.time());
    times.into_iter().chain(managed).filter_map(meta::parse_time).max()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn event(name: &str) -> Option<Object> {
        let time = |second| meta::time(at(second));
        Some(Arc::new(match name {
            "old" => json!({ "metadata": { "creationTimestamp": time(100) } }),
            "again" => json!({ "metadata": { "creationTimestamp": time(100) }, "lastTimestamp": time(200) }),
            "managed" => {
                json!({ "metadata": { "creationTimestamp": time(100), "managedFields": [{ "time": time(300) }] } })
            }
            "tomorrow" => json!({ "metadata": { "creationTimestamp": time(100) }, "eventTime": time(86_400) }),
            _ => return None,
        }))
    }

    fn check(expiry: &mut Expiry, now: i64, expect: &[&str], next: Option<i64>) {
        let due = expiry.due(at(now), SignedDuration::from_secs(3600), event);
        let expired: Vec<&str> = due.expired.iter().map(|(_, key)| &**key).collect();
        assert_eq!((expired.as_slice(), due.next), (expect, next.map(at)), "at {now}");
        due.expired.iter().for_each(|(revision, key)| expiry.forget(*revision, key));
    }

    #[test]
    fn expires_after_last_write_despite_future_timestamps() {
        let mut expiry = Expiry::new(at(1000));
        for (revision, key) in [(1, "old"), (2, "again"), (3, "managed"), (4, "tomorrow")] {
            expiry.on_existing(revision, key.into());
        }
        expiry.on_write(5, "new".into(), at(1010));
        check(&mut expiry, 3699, &[], Some(3700));
        check(&mut expiry, 3700, &["old"], Some(3800));
        expiry.forget(2, &"again".into());
        expiry.on_write(6, "again".into(), at(3750));
        check(&mut expiry, 3900, &["managed"], Some(4600));
        check(&mut expiry, 4610, &["tomorrow", "new"], Some(7350));
        check(&mut expiry, 7350, &["again"], None);
    }

    #[test]
    fn expires_in_batches() {
        let mut expiry = Expiry::new(at(0));
        (0..BATCH as u64 + 1).for_each(|revision| expiry.on_write(revision, "e".into(), at(0)));
        let due = expiry.due(at(3600), SignedDuration::from_secs(3600), event);
        assert_eq!((due.expired.len(), due.next), (BATCH, Some(at(3600))));
    }
}
