//! A work queue of keys, with deduplication, retry backoff, quarantine of keys that panic, and a low-priority backlog.
//! Keys belong to groups, which take turns. The urgent keys of a group have turns of their own.
//!
//! It is deterministic: time is a [`Duration`] since the queue's start, and the jitter is an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::failure::backoff;

/// Maximum queued keys. Further keys are dropped, and the periodic resync recovers them.
pub const CAPACITY: usize = 65_536;

/// The number of panics after which a key is quarantined, so that one bad object cannot block all others.
const PANICS_ALLOWED: u32 = 3;

/// The duration of a quarantine. The object may be fixed meanwhile, or an overloaded machine may recover.
const QUARANTINE: Duration = Duration::from_secs(60);

/// Either the urgent or the ordinary keys of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    group: u64,
    is_urgent: bool,
}

/// A key that was taken from the queue.
#[derive(Debug, PartialEq, Eq)]
pub struct Taken<K> {
    /// The key.
    pub key: K,
    /// When it became due, unless it was only in the backlog.
    pub due: Option<Duration>,
    /// Whether it was queued as urgent.
    pub is_urgent: bool,
}

/// Keys and the times at which they are due.
#[derive(Debug)]
pub struct Queue<K> {
    due: BTreeMap<K, Duration>,
    /// The keys that are not yet known to be due, ordered by time.
    order: BTreeSet<(Duration, K)>,
    /// The other keys, ordered by lane and then by time.
    ready: BTreeMap<Lane, BTreeSet<(Duration, K)>>,
    urgent: BTreeSet<K>,
    group_of: fn(&K) -> u64,
    /// The lane whose turn it was last.
    last_lane: Lane,
    /// Low-priority keys. They get every second turn while other keys are due.
    backlog: BTreeSet<K>,
    is_backlogs_turn: bool,
    failures: BTreeMap<K, u32>,
    panics: BTreeMap<K, u32>,
    /// Quarantined keys and when their quarantine ends.
    quarantined: BTreeMap<K, Duration>,
}

impl<K> Default for Queue<K> {
    fn default() -> Self {
        Self::grouped_by(|_| 0)
    }
}

impl<K> Queue<K> {
    /// Creates a queue in which the groups that `group_of` numbers take turns.
    pub fn grouped_by(group_of: fn(&K) -> u64) -> Self {
        Self {
            due: BTreeMap::new(),
            order: BTreeSet::new(),
            ready: BTreeMap::new(),
            urgent: BTreeSet::new(),
            group_of,
            last_lane: Lane::default(),
            backlog: BTreeSet::new(),
            is_backlogs_turn: false,
            failures: BTreeMap::new(),
            panics: BTreeMap::new(),
            quarantined: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> Queue<K> {
    /// Queues a key for time `at`, or keeps its earlier time. Returns false if the queue is full.
    pub fn add(&mut self, key: K, at: Duration) -> bool {
        let at = self.quarantined.get(&key).map_or(at, |until| at.max(*until));
        match self.due.get(&key).copied() {
            Some(due) if due <= at => return true,
            Some(_) => self.forget_due(&key),
            None if self.due.len() >= CAPACITY => return false,
            None => {}
        }

        self.due.insert(key.clone(), at);
        self.order.insert((at, key));
        true
    }

    /// Like [`Queue::add`], but the key does not wait for the ordinary keys of its group.
    pub fn add_urgent(&mut self, key: K, at: Duration) -> bool {
        let at = self.due.get(&key).map_or(at, |due| at.min(*due));
        self.forget_due(&key);

        let is_added = self.add(key.clone(), at);
        if is_added {
            self.urgent.insert(key);
        }
        is_added
    }

    /// Adds a key to the backlog. Returns false if the backlog is full.
    pub fn add_to_backlog(&mut self, key: K) -> bool {
        let fits = self.backlog.len() < CAPACITY;
        if fits {
            self.backlog.insert(key);
        }
        fits
    }

    /// Takes the earliest due key of the next lane, or one from the backlog.
    pub fn take(&mut self, now: Duration) -> Option<K> {
        self.take_with_details(now).map(|taken| taken.key)
    }

    /// Like [`Queue::take`], and also returns how the key was queued.
    pub fn take_with_details(&mut self, now: Duration) -> Option<Taken<K>> {
        let key = if self.is_backlogs_turn {
            self.take_backlog(now).or_else(|| self.take_due(now))?
        } else {
            self.take_due(now).or_else(|| self.take_backlog(now))?
        };
        self.is_backlogs_turn = !self.is_backlogs_turn;

        self.backlog.remove(&key);
        let due = self.due.get(&key).copied().filter(|due| *due <= now);
        self.forget_due(&key);
        Some(Taken { is_urgent: self.urgent.remove(&key), key, due })
    }

    fn take_due(&mut self, now: Duration) -> Option<K> {
        while self.order.first().is_some_and(|(due, _)| *due <= now) {
            let (due, key) = self.order.pop_first()?;
            self.ready.entry(self.lane(&key)).or_default().insert((due, key));
        }

        // After the last lane, it is the first lane's turn again.
        let mut later_lanes = self.ready.range((Bound::Excluded(self.last_lane), Bound::Unbounded));
        let (lane, keys) = later_lanes.next().or_else(|| self.ready.first_key_value())?;
        self.last_lane = *lane;
        keys.first().map(|(_, key)| key.clone())
    }

    fn lane(&self, key: &K) -> Lane {
        Lane { group: (self.group_of)(key), is_urgent: self.urgent.contains(key) }
    }

    /// Takes a backlog key. A quarantined one is skipped, because it is already queued for the end of its quarantine.
    fn take_backlog(&mut self, now: Duration) -> Option<K> {
        while let Some(key) = self.backlog.pop_first() {
            let is_quarantined = self.quarantined.get(&key).is_some_and(|end| *end > now);
            if !is_quarantined {
                return Some(key);
            }
        }
        None
    }

    fn forget_due(&mut self, key: &K) {
        let Some((key, due)) = self.due.remove_entry(key) else { return };
        let lane = self.lane(&key);
        let entry = (due, key);
        self.order.remove(&entry);

        if let Some(keys) = self.ready.get_mut(&lane) {
            keys.remove(&entry);
            if keys.is_empty() {
                self.ready.remove(&lane);
            }
        }
    }

    /// Returns when the next key is due, which is in the past if one is ready.
    pub fn next_due(&self) -> Option<Duration> {
        let ready = self.ready.values().find_map(|keys| self.due.get(&keys.first()?.1));
        ready.or_else(|| self.order.first().map(|(due, _)| due)).copied()
    }

    /// Clears a key's failure state after a successful run.
    pub fn succeeded(&mut self, key: &K) {
        self.failures.remove(key);
        self.panics.remove(key);
        self.quarantined.remove(key);
    }

    /// Requeues a failed key with exponential backoff and returns the delay. `jitter` is between 0 and 1.
    pub fn failed(&mut self, key: K, now: Duration, jitter: f64) -> Duration {
        let failures = self.failures.entry(key.clone()).or_default();
        let wait = backoff(*failures, jitter);
        *failures += 1;

        self.add(key, now + wait);
        wait
    }

    /// Records a panic. Returns whether the key is now quarantined, in which case it is retried once a minute until it
    /// succeeds.
    pub fn panicked(&mut self, key: K, now: Duration, jitter: f64) -> bool {
        let panics = self.panics.entry(key.clone()).or_default();
        *panics = panics.saturating_add(1);

        if *panics >= PANICS_ALLOWED {
            self.forget_due(&key);
            self.quarantined.insert(key.clone(), now + QUARANTINE);
            self.add(key, now);
            return true;
        }

        self.failed(key, now, jitter);
        false
    }

    /// Returns the number of queued keys.
    pub fn len(&self) -> usize {
        self.due.len() + self.backlog.len()
    }

    /// Returns the number of keys that are due or in the backlog.
    pub fn depth(&self, now: Duration) -> usize {
        let newly_due = self.order.iter().take_while(|(due, _)| *due <= now);
        let all_due = newly_due.chain(self.ready.values().flatten());
        let outside_backlog = all_due.filter(|(_, key)| !self.backlog.contains(key)).count();

        outside_backlog + self.backlog.len()
    }

    /// Returns whether no key is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the quarantined keys.
    pub fn quarantined(&self) -> impl Iterator<Item = &K> {
        self.quarantined.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{BACKOFF_FIRST, BACKOFF_LONGEST};

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn depth_counts_each_ready_key_once() {
        let mut queue = Queue::default();
        assert!(queue.add("due", ms(1)) && queue.add("both", ms(2)) && queue.add("later", ms(9)));
        assert!(queue.add_to_backlog("both") && queue.add_to_backlog("backlog"));
        assert_eq!(queue.depth(ms(5)), 3);
        let taken: Vec<_> =
            std::iter::from_fn(|| queue.take_with_details(ms(5))).map(|taken| (taken.key, taken.due)).collect();
        assert_eq!(taken, [("due", Some(ms(1))), ("backlog", None), ("both", Some(ms(2)))]);
        assert_eq!((queue.depth(ms(5)), queue.depth(ms(9))), (0, 1));
    }

    #[test]
    fn deduplicates_keys_and_takes_earliest_first() {
        let mut queue = Queue::default();
        assert!(queue.add("b", ms(5)) && queue.add("a", ms(9)) && queue.add("b", ms(7)));
        assert_eq!((queue.len(), queue.next_due()), (2, Some(ms(5))));
        assert_eq!((queue.take(ms(4)), queue.take(ms(9)), queue.take(ms(9))), (None, Some("b"), Some("a")));
        assert!(queue.is_empty());
    }

    #[test]
    fn backlog_alternates_with_due_keys() {
        let mut queue = Queue::default();
        (0..PANICS_ALLOWED).for_each(|_| _ = queue.panicked("aside", ms(0), 0.5));
        assert!(["aside", "b1", "b2", "b3", "b4", "both", "later"].into_iter().all(|key| queue.add_to_backlog(key)));
        assert!(queue.add("new", ms(1)) && queue.add("both", ms(2)) && queue.add("later", ms(99)));
        let taken: Vec<_> = std::iter::from_fn(|| queue.take(ms(5))).collect();
        assert_eq!(taken, ["new", "b1", "both", "b2", "b3", "b4", "later"]);
        assert_eq!((queue.len(), queue.take(QUARANTINE)), (1, Some("aside")));
    }

    #[test]
    fn groups_take_turns() {
        let mut queue = Queue::<&str>::grouped_by(|key| key.as_bytes()[0].into());
        assert!((0..).zip(["a1", "a2", "a3", "a4", "b1", "c1", "b2"]).all(|(at, key)| queue.add(key, ms(at))));
        let taken: Vec<_> = std::iter::from_fn(|| queue.take(ms(9))).collect();
        assert_eq!(taken, ["a1", "b1", "c1", "a2", "b2", "a3", "a4"]);
        assert_eq!((queue.len(), queue.next_due()), (0, None));
    }

    #[test]
    fn urgent_keys_alternate_with_others_however_long_those_have_waited() {
        let mut queue = Queue::default();
        let now = Duration::from_secs(3600);
        (0..PANICS_ALLOWED).for_each(|_| _ = queue.panicked("quarantined", now, 0.5));
        assert!((0..).zip(["old1", "old2", "old3", "old4", "promoted"]).all(|(at, key)| queue.add(key, ms(at))));
        assert_eq!(queue.take(now), Some("old1"));
        assert!(["new", "promoted", "quarantined"].into_iter().all(|key| queue.add_urgent(key, now)));
        assert!(queue.add("new", now) && queue.add_urgent("later", now + ms(1)) && queue.depth(now) == 5);
        let taken: Vec<_> = std::iter::from_fn(|| queue.take(now)).collect();
        assert_eq!(taken, ["promoted", "old2", "new", "old3", "old4"]);
        assert!(queue.add("new", now + ms(2)));
        let next = std::iter::from_fn(|| queue.take_with_details(now + ms(2)));
        let urgency: Vec<_> = next.map(|taken| (taken.key, taken.is_urgent)).collect();
        assert_eq!(urgency, [("later", true), ("new", false)], "urgency ends when the key is taken");
    }

    #[test]
    fn backoff_grows_up_to_maximum() {
        let mut queue = Queue::default();
        let waits: Vec<_> = (0..12).map(|_| queue.failed("k", ms(0), 1.0)).collect();
        assert_eq!((waits[0], waits[1], waits[11]), (BACKOFF_FIRST, BACKOFF_FIRST * 2, BACKOFF_LONGEST));
        queue.succeeded(&"k");
        assert_eq!(queue.failed("k", ms(0), 0.0), BACKOFF_FIRST / 2);
    }

    #[test]
    fn third_panic_quarantines_only_that_key() {
        let mut queue = Queue::default();
        assert_eq!([false, false, true], [0, 1, 2].map(|at| queue.panicked("poison", ms(at), 0.5)));
        assert!(queue.add("poison", ms(0)) && queue.add("good", ms(0)));
        assert_eq!((queue.take(QUARANTINE), queue.take(QUARANTINE)), (Some("good"), None));
        assert_eq!(queue.quarantined().collect::<Vec<_>>(), [&"poison"]);
    }

    #[test]
    fn quarantined_key_is_retried_until_it_succeeds() {
        let mut queue = Queue::default();
        (0..PANICS_ALLOWED).for_each(|_| _ = queue.panicked("slow", ms(0), 0.5));
        assert_eq!(queue.take(QUARANTINE), Some("slow"));
        assert!(queue.panicked("slow", QUARANTINE, 0.5), "one try");
        assert_eq!((queue.next_due(), queue.take(QUARANTINE * 2)), (Some(QUARANTINE * 2), Some("slow")));
        queue.succeeded(&"slow");
        assert_eq!((queue.quarantined().count(), queue.panicked("slow", QUARANTINE * 2, 0.5)), (0, false));
    }

    #[test]
    fn full_queue_rejects_only_new_keys() {
        let mut queue = Queue::default();
        assert!((0..CAPACITY).all(|key| queue.add(key, ms(0))));
        assert!(queue.add(0, ms(0)) && !queue.add(CAPACITY, ms(0)));
    }
}
