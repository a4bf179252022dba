//! Decides whether an Event is written, counted or dropped. The time is passed in as an argument.
//!
//! The rules and numbers are upstream's. Identical Events become one with a count. From the tenth Event within ten
//! minutes that differs only in its message, they are combined. After a burst of 25 Events about one object, only one
//! every five minutes is written.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use jiff::{SignedDuration, Timestamp};

/// Maximum entries per map. A full map is cleared, so an Event may then be written twice.
const MAX_ENTRIES: usize = 4096;

/// The number of Events differing only in their message at which they are combined.
const SIMILAR_MAX: usize = 10;

/// The window within which similar Events are combined.
const SIMILAR_WINDOW: SignedDuration = SignedDuration::from_mins(10);

/// The burst size per object.
const BURST: f64 = 25.0;

/// Seconds to refill one token.
const REFILL_SECONDS: f64 = 300.0;

/// The fields that identify an Event.
#[derive(Clone, Debug)]
pub(super) struct EventKey {
    /// The involved object and the reporting component.
    pub(super) object: String,
    /// The field path within the object.
    pub(super) part: String,
    /// `Normal` or `Warning`.
    pub(super) kind: &'static str,
    /// The reason, such as `Started`.
    pub(super) reason: String,
    /// The message.
    pub(super) message: String,
}

/// The hash of some of an Event's fields. The texts themselves would take several megabytes after a few thousand pods,
/// and a collision only miscounts an Event.
type Digest = u64;

/// The key under which an Event is counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot(Digest);

/// The decision for an Event.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    /// Drop it.
    Drop,
    /// Write it.
    Write(EventWrite),
}

/// An Event to write.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct EventWrite {
    /// The name of the existing Event to update.
    pub(super) name: Option<String>,
    /// The number of occurrences.
    pub(super) count: u32,
    /// The time of the first occurrence.
    pub(super) first: Timestamp,
    /// The message.
    pub(super) message: String,
    /// The key for reporting the result of the write.
    pub(super) slot: Slot,
}

#[derive(Clone, Debug)]
struct Counted {
    name: Option<String>,
    count: u32,
    first: Timestamp,
}

#[derive(Clone, Debug)]
struct Similar {
    messages: BTreeSet<Digest>,
    last: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    tokens: f64,
    at: Timestamp,
}

/// Tracks recent Events.
#[derive(Debug, Default)]
pub(super) struct Correlator {
    counted: BTreeMap<Slot, Counted>,
    similar: BTreeMap<Digest, Similar>,
    buckets: BTreeMap<Digest, Bucket>,
    hasher: RandomState,
}

impl Correlator {
    /// Decides whether to write an Event.
    pub(super) fn correlate(&mut self, event_key: EventKey, now: Timestamp) -> Verdict {
        let (message, slot) = self.aggregate(&event_key, now);

        clear_if_full(&mut self.counted);
        let counted = self.counted.entry(slot.clone()).or_insert(Counted { name: None, count: 0, first: now });
        counted.count += 1;
        let Counted { name, count, first } = counted.clone();

        // A dropped Event is still counted, and the next write includes it.
        if !self.take_token(self.hasher.hash_one((&event_key.object, event_key.kind)), now) {
            return Verdict::Drop;
        }

        Verdict::Write(EventWrite { name, count, first, message, slot })
    }

    /// Records the name under which an Event was stored.
    pub(super) fn written(&mut self, slot: &Slot, name: &str) {
        if let Some(counted) = self.counted.get_mut(slot) {
            counted.name = Some(name.to_owned());
        }
    }

    /// Forgets an Event that could not be stored.
    pub(super) fn forget(&mut self, slot: &Slot) {
        self.counted.remove(slot);
    }

    /// Returns the message and key of an Event after combining it with similar ones.
    fn aggregate(&mut self, event_key: &EventKey, now: Timestamp) -> (String, Slot) {
        let key = self.hasher.hash_one((&event_key.object, event_key.kind, &event_key.reason));
        let message = self.hasher.hash_one(&event_key.message);

        clear_if_full(&mut self.similar);
        let similar = self.similar.entry(key).or_insert_with(|| Similar { messages: BTreeSet::new(), last: now });
        if now.duration_since(similar.last) > SIMILAR_WINDOW {
            similar.messages.clear();
        }
        similar.last = now;

        // The message that would reach the limit is never stored, because it is the first to be combined.
        if !similar.messages.contains(&message) && similar.messages.len() + 1 >= SIMILAR_MAX {
            return (format!("(combined from similar events): {}", event_key.message), Slot(key));
        }

        similar.messages.insert(message);
        (event_key.message.clone(), Slot(self.hasher.hash_one((key, &event_key.part, message))))
    }

    /// Refills the object's token bucket, and takes a token if there is one. Returns whether the Event may be written.
    fn take_token(&mut self, object: Digest, now: Timestamp) -> bool {
        clear_if_full(&mut self.buckets);
        let bucket = self.buckets.entry(object).or_insert(Bucket { tokens: BURST, at: now });
        let passed = now.duration_since(bucket.at).as_secs_f64().max(0.0);
        *bucket = Bucket { tokens: (bucket.tokens + passed / REFILL_SECONDS).min(BURST), at: now };

        let admits = bucket.tokens >= 1.0;
        if admits {
            bucket.tokens -= 1.0;
        }
        admits
    }
}

fn clear_if_full<K: Ord, V>(map: &mut BTreeMap<K, V>) {
    if map.len() >= MAX_ENTRIES {
        map.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event_key(message: &str) -> EventKey {
        let object = "pod".to_owned();
        let part = String::new();
        EventKey { object, part, kind: "Normal", reason: "Started".into(), message: message.into() }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn to_write(correlator: &mut Correlator, message: &str, second: i64) -> EventWrite {
        match correlator.correlate(event_key(message), at(second)) {
            Verdict::Write(to_write) => to_write,
            Verdict::Drop => panic!("{message} is dropped"),
        }
    }

    #[test]
    fn counts_identical_events() {
        let mut correlator = Correlator::default();
        let first = to_write(&mut correlator, "a", 0);
        assert_eq!((first.name, first.count), (None, 1));
        correlator.written(&first.slot, "pod.1");
        let second = to_write(&mut correlator, "a", 5);
        assert_eq!((second.name.as_deref(), second.count, second.first), (Some("pod.1"), 2, at(0)));
        correlator.forget(&first.slot);
        assert_eq!(to_write(&mut correlator, "a", 6).count, 1);
    }

    #[test]
    fn combines_many_similar_events() {
        let mut correlator = Correlator::default();
        for number in 1..10 {
            assert_eq!(to_write(&mut correlator, &number.to_string(), 0).message, number.to_string());
        }
        let tenth = to_write(&mut correlator, "x", 1);
        assert_eq!(tenth.message, "(combined from similar events): x");
        correlator.written(&tenth.slot, "pod.2");
        let next = to_write(&mut correlator, "y", 2);
        assert_eq!((next.name.as_deref(), next.count), (Some("pod.2"), 2));
        assert_eq!(to_write(&mut correlator, "9", 3).message, "9", "a known message is not combined");
        assert_eq!(to_write(&mut correlator, "z", 2000).message, "z");
    }

    #[test]
    fn rate_limits_events_per_object() {
        let mut correlator = Correlator::default();
        let dropped = (0..30)
            .map(|_| correlator.correlate(event_key("a"), at(0)))
            .filter(|verdict| *verdict == Verdict::Drop)
            .count();
        assert_eq!(dropped, 5);
        assert_eq!(to_write(&mut correlator, "a", 301).count, 31);
        assert_eq!(correlator.correlate(event_key("a"), at(302)), Verdict::Drop);
    }
}
