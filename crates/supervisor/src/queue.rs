//! A work queue of keys, with deduplication, retry backoff, quarantine of keys that panic, and a low-priority backlog.
//!
//! It is deterministic: time is a [`Duration`] since the queue's start, and the jitter is an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum queued keys. Further keys are dropped, and the periodic resync recovers them.
pub const CAPACITY: usize = 65_536;

/// The delay after the first failure. It doubles with each further one.
const BACKOFF_FIRST: Duration = Duration::from_millis(200);

/// Maximum retry delay, so that a fix takes effect soon.
const BACKOFF_LONGEST: Duration = Duration::from_secs(30);

/// The number of panics after which a key is quarantined, so that one bad object cannot block all others.
const PANICS_ALLOWED: u32 = 3;

/// The duration of a quarantine. The object may be fixed meanwhile, or an overloaded machine may recover.
const QUARANTINE: Duration = Duration::from_secs(60);

/// Keys and the times at which they are due.
#[derive(Debug)]
pub struct Queue<K> {
    due: BTreeMap<K, Duration>,
    /// The same entries ordered by time.
    order: BTreeSet<(Duration, K)>,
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
        Self {
            due: BTreeMap::new(),
            order: BTreeSet::new(),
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
            Some(due) => drop(self.order.remove(&(due, key.clone()))),
            None if self.due.len() >= CAPACITY => return false,
            None => {}
        }
        self.due.insert(key.clone(), at);
        self.order.insert((at, key));
        true
    }

    /// Adds a key to the backlog. Returns false if the backlog is full.
    pub fn add_to_backlog(&mut self, key: K) -> bool {
        let fits = self.backlog.len() < CAPACITY;
        if fits {
            self.backlog.insert(key);
        }
        fits
    }

    /// Takes the earliest due key, or one from the backlog.
    pub fn take(&mut self, now: Duration) -> Option<K> {
        self.take_with_due_time(now).map(|(key, _)| key)
    }

    /// Like [`Queue::take`], and also returns when the key became due, unless it was only in the backlog.
    pub fn take_with_due_time(&mut self, now: Duration) -> Option<(K, Option<Duration>)> {
        let key = match self.is_backlogs_turn {
            true => self.take_backlog(now).or_else(|| self.take_due(now)),
            false => self.take_due(now).or_else(|| self.take_backlog(now)),
        }?;
        self.is_backlogs_turn = !self.is_backlogs_turn;
        self.backlog.remove(&key);
        let due = self.due.get(&key).copied().filter(|due| *due <= now);
        self.forget_due(&key);
        Some((key, due))
    }

    fn take_due(&mut self, now: Duration) -> Option<K> {
        (self.next_due()? <= now).then(|| self.order.pop_first()).flatten().map(|(_, key)| key)
    }

    /// Takes a backlog key. A quarantined one is skipped, because it is already queued for the end of its quarantine.
    fn take_backlog(&mut self, now: Duration) -> Option<K> {
        std::iter::from_fn(|| self.backlog.pop_first())
            .find(|key| self.quarantined.get(key).is_none_or(|end| *end <= now))
    }

    fn forget_due(&mut self, key: &K) {
        if let Some((key, due)) = self.due.remove_entry(key) {
            self.order.remove(&(due, key));
        }
    }

    /// Returns when the next key is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.order.first().map(|(due, _)| *due)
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
        let wait = BACKOFF_FIRST.saturating_mul(1 << (*failures).min(16)).min(BACKOFF_LONGEST);
        *failures += 1;
        let wait = wait.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0);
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
        let due = self.order.iter().take_while(|(due, _)| *due <= now);
        due.filter(|(_, key)| !self.backlog.contains(key)).count() + self.backlog.len()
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

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn depth_counts_each_ready_key_once() {
        let mut queue = Queue::default();
        assert!(queue.add("due", ms(1)) && queue.add("both", ms(2)) && queue.add("later", ms(9)));
        assert!(queue.add_to_backlog("both") && queue.add_to_backlog("backlog"));
        assert_eq!(queue.depth(ms(5)), 3);
        let taken: Vec<_> = std::iter::from_fn(|| queue.take_with_due_time(ms(5))).collect();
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
