//! The scheduling queue.
//!
//! It performs no I/O, and time is a [`Duration`] since the queue's start. An unschedulable pod is parked until a
//! change that may help it, and is then retried at once, or after its backoff if many pods are being retried.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/scheduling-framework/>.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use scheduler::Pod;

use super::hints::Hint;

/// Initial backoff. It doubles with each failure, as upstream.
const BACKOFF_INITIAL: Duration = Duration::from_secs(1);

/// Maximum backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A parked pod is retried after this time even without a change, as upstream.
const PARKED_MAX: Duration = Duration::from_secs(300);

/// How many pods may skip their backoff in each second, highest priority first. Upstream skips it whenever its
/// scheduler is idle, but this one shares its CPU with the API server.
const EARLY_RETRIES_PER_SECOND: usize = 32;

/// A pod in the queue.
#[derive(Clone, Debug)]
pub(super) struct QueuedPod {
    /// The pod as the scheduling algorithm sees it.
    pub(super) pod: Arc<Pod>,
    /// The stored object.
    pub(super) object: api_views::Pod,
}

/// A pod's state in the queue.
#[derive(Debug)]
enum Stage {
    /// In the active queue, ordered by priority and then by this sequence number.
    Ready(u64),
    /// Backing off until the given time.
    Backoff(Duration),
    /// Unschedulable: no node fits.
    Parked { since: Duration, rejected_by: BTreeSet<&'static str> },
    /// Being scheduled or bound, or evicting its victims.
    InFlight,
}

#[derive(Debug)]
struct Entry {
    waiting: QueuedPod,
    stage: Stage,
    attempts: u32,
    failed_at: Duration,
    first_attempt_at: Option<Duration>,
    last_attempt_at: Duration,
    /// Whether this scheduler has set or cleared the pod's nomination.
    has_decided_nomination: bool,
}

/// The progress of a pod that is being scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    /// The number of this attempt, starting at 1.
    pub(super) number: u32,
    /// When this attempt began.
    pub(super) began: Duration,
    /// When the pod's first attempt began.
    pub(super) first_began: Duration,
}

/// The queue of unscheduled pods.
#[derive(Debug, Default)]
pub(super) struct SchedulingQueue {
    pods: HashMap<String, Entry>,
    ready: BTreeSet<(Reverse<i32>, u64, String)>,
    /// Backing-off and parked pods, by the time of their unconditional retry.
    timed: BTreeSet<(Duration, String)>,
    parked: BTreeSet<String>,
    next_sequence: u64,
    early_retries: EarlyRetries,
}

/// Counts the pods that skipped their backoff in the current second.
#[derive(Debug, Default)]
struct EarlyRetries {
    second: u64,
    count: usize,
}

impl EarlyRetries {
    fn try_acquire(&mut self, now: Duration) -> bool {
        if self.second != now.as_secs() {
            *self = Self { second: now.as_secs(), count: 0 };
        }

        self.count += 1;
        self.count <= EARLY_RETRIES_PER_SECOND
    }
}

impl SchedulingQueue {
    /// Adds or updates a pod.
    pub(super) fn set(&mut self, key: &str, waiting: QueuedPod) {
        let Some(entry) = self.pods.get_mut(key).filter(|entry| entry.waiting.pod.uid == waiting.pod.uid) else {
            self.remove(key);
            self.pods.insert(key.to_owned(), Entry::new(waiting));
            return self.make_ready(key);
        };

        // Status changes do not requeue the pod. The scheduler's own condition would cause an endless retry.
        let old = &entry.waiting.object;
        let new = &waiting.object;
        let changed = old.spec() != new.spec() || old.metadata().labels() != new.metadata().labels();
        entry.waiting = waiting;

        if changed && !matches!(entry.stage, Stage::InFlight) {
            self.unqueue(key);
            self.make_ready(key);
        }
    }

    /// Returns the latest version of a queued pod.
    pub(super) fn get(&self, key: &str) -> Option<&QueuedPod> {
        self.pods.get(key).map(|entry| &entry.waiting)
    }

    /// Returns whether the pod with this UID is queued.
    pub(super) fn contains(&self, key: &str, uid: &str) -> bool {
        self.get(key).is_some_and(|waiting| waiting.pod.uid == uid)
    }

    pub(super) fn is_parked(&self, key: &str) -> bool {
        self.parked.contains(key)
    }

    pub(super) fn has_decided_nomination(&self, key: &str) -> bool {
        self.pods.get(key).is_some_and(|entry| entry.has_decided_nomination)
    }

    pub(super) fn mark_nomination_decided(&mut self, key: &str) {
        if let Some(entry) = self.pods.get_mut(key) {
            entry.has_decided_nomination = true;
        }
    }

    /// Removes a pod.
    pub(super) fn remove(&mut self, key: &str) {
        self.unqueue(key);
        self.pods.remove(key);
    }

    /// Pops the next pod to schedule.
    pub(super) fn take(&mut self, now: Duration) -> Option<(String, QueuedPod)> {
        self.promote_due(now);
        let (_, _, key) = self.ready.pop_first()?;
        let entry = self.pods.get_mut(&key)?;

        entry.stage = Stage::InFlight;
        entry.first_attempt_at.get_or_insert(now);
        entry.last_attempt_at = now;
        Some((key, entry.waiting.clone()))
    }

    /// Returns a pod's latest attempt, until it has failed.
    pub(super) fn attempt(&self, key: &str) -> Option<Attempt> {
        let entry = self.pods.get(key).filter(|entry| matches!(entry.stage, Stage::InFlight))?;
        Some(Attempt { number: entry.attempts + 1, began: entry.last_attempt_at, first_began: entry.first_attempt_at? })
    }

    /// Returns the numbers of ready, backing-off and parked pods.
    pub(super) fn lengths(&self) -> [usize; 3] {
        // `timed` holds the parked pods too.
        [self.ready.len(), self.timed.len().saturating_sub(self.parked.len()), self.parked.len()]
    }

    /// Parks a pod that no node fits.
    pub(super) fn park(&mut self, key: &str, now: Duration, rejected_by: BTreeSet<&'static str>) {
        let Some(entry) = self.pods.get_mut(key) else { return };
        entry.fail(now);
        entry.stage = Stage::Parked { since: now, rejected_by };

        self.timed.insert((now + PARKED_MAX, key.to_owned()));
        self.parked.insert(key.to_owned());
    }

    /// Backs off a pod after a failed write.
    pub(super) fn failed(&mut self, key: &str, now: Duration) {
        self.unqueue(key);
        let Some(entry) = self.pods.get_mut(key) else { return };
        entry.fail(now);

        let at = now + entry.backoff();
        entry.stage = Stage::Backoff(at);
        self.timed.insert((at, key.to_owned()));
    }

    /// Ends a pod's attempt and requeues it without waiting for a change.
    pub(super) fn retry(&mut self, key: &str, now: Duration) {
        let Some(entry) = self.pods.get_mut(key) else { return };
        entry.fail(now);
        self.requeue(key, now);
    }

    /// Requeues the parked pods that these changes may help. Among equal priorities, the longest wait comes first.
    pub(super) fn wake(&mut self, now: Duration, hints: &BTreeSet<Hint>) {
        let mut woken = Vec::new();
        for key in &self.parked {
            if let Some(Entry { waiting, stage: Stage::Parked { since, rejected_by }, .. }) = self.pods.get(key)
                && hints.iter().any(|hint| hint.may_help(rejected_by))
            {
                woken.push((Reverse(waiting.pod.priority), *since, key.clone()));
            }
        }

        woken.sort_unstable();
        for (_, _, key) in woken {
            self.requeue(&key, now);
        }
    }

    /// Makes a pod ready if its backoff has passed or it may retry early, and otherwise lets it wait out the backoff.
    fn requeue(&mut self, key: &str, now: Duration) {
        self.unqueue(key);
        let Some(entry) = self.pods.get_mut(key) else { return };

        let due = entry.failed_at + entry.backoff();
        if due <= now || self.early_retries.try_acquire(now) {
            return self.make_ready(key);
        }

        entry.stage = Stage::Backoff(due);
        self.timed.insert((due, key.to_owned()));
    }

    /// Returns when the next backing-off or parked pod is due.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.timed.first().map(|(at, _)| *at)
    }

    /// Returns whether the active queue has a pod.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn promote_due(&mut self, now: Duration) {
        while let Some((_, key)) = self.timed.first().filter(|(at, _)| *at <= now).cloned() {
            self.unqueue(&key);
            self.make_ready(&key);
        }
    }

    fn make_ready(&mut self, key: &str) {
        let Some(entry) = self.pods.get_mut(key) else { return };
        entry.stage = Stage::Ready(self.next_sequence);
        self.ready.insert((Reverse(entry.waiting.pod.priority), self.next_sequence, key.to_owned()));
        self.next_sequence += 1;
    }

    /// Takes a pod out of whichever queue it is in, which leaves it [`Stage::InFlight`].
    fn unqueue(&mut self, key: &str) {
        let Some(entry) = self.pods.get_mut(key) else { return };
        match std::mem::replace(&mut entry.stage, Stage::InFlight) {
            // The priority of a pod cannot change.
            Stage::Ready(sequence) => {
                _ = self.ready.remove(&(Reverse(entry.waiting.pod.priority), sequence, key.to_owned()))
            }
            Stage::Backoff(at) => _ = self.timed.remove(&(at, key.to_owned())),
            Stage::Parked { since, .. } => {
                self.timed.remove(&(since + PARKED_MAX, key.to_owned()));
                self.parked.remove(key);
            }
            Stage::InFlight => {}
        }
    }
}

impl Entry {
    fn new(waiting: QueuedPod) -> Self {
        Self {
            waiting,
            stage: Stage::InFlight,
            attempts: 0,
            failed_at: Duration::ZERO,
            first_attempt_at: None,
            last_attempt_at: Duration::ZERO,
            has_decided_nomination: false,
        }
    }

    fn fail(&mut self, now: Duration) {
        self.attempts += 1;
        self.failed_at = now;
    }

    fn backoff(&self) -> Duration {
        let doublings = self.attempts.saturating_sub(1);
        BACKOFF_INITIAL.saturating_mul(2_u32.saturating_pow(doublings)).min(BACKOFF_MAX)
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn pod(name: &str, priority: i32, spec: u32) -> (String, QueuedPod) {
        let metadata = json!({ "name": name, "namespace": "n", "uid": name });
        let object = json!({ "metadata": metadata, "spec": { "priority": priority, "x": spec } });
        let pod = Arc::new(Pod::read(&object).unwrap());
        (pod.key(), QueuedPod { pod, object: object.into() })
    }

    fn queue(pods: &[(&str, i32)]) -> SchedulingQueue {
        let mut pending = SchedulingQueue::default();
        for (name, priority) in pods {
            let (key, waiting) = pod(name, *priority, 0);
            pending.set(&key, waiting);
        }
        pending
    }

    fn taken(pending: &mut SchedulingQueue, now: Duration) -> Vec<String> {
        std::iter::from_fn(|| pending.take(now).map(|(_, waiting)| waiting.pod.name.clone())).collect()
    }

    #[test]
    fn reports_attempts_and_lengths() {
        let mut pending = queue(&[("a", 0), ("b", 0)]);
        assert_eq!((pending.lengths(), pending.attempt("n/a")), ([2, 0, 0], None));
        assert_eq!(taken(&mut pending, s(1)), ["a", "b"]);
        pending.failed("n/a", s(1));
        pending.park("n/b", s(1), BTreeSet::new());
        assert_eq!((pending.lengths(), pending.attempt("n/a")), ([0, 1, 1], None));
        assert_eq!(taken(&mut pending, s(5)), ["a"]);
        assert_eq!(pending.attempt("n/a"), Some(Attempt { number: 2, began: s(5), first_began: s(1) }));
    }

    #[test]
    fn orders_by_priority_then_arrival() {
        let mut pending = queue(&[("a", 0), ("b", 5), ("c", 0)]);
        assert_eq!(taken(&mut pending, s(0)), ["b", "a", "c"]);
        assert!(!pending.is_ready());
    }

    #[test]
    fn parked_pod_waits_for_a_relevant_change() {
        for (filter, hint, is_retried) in [
            ("NodeAffinity", Hint::Node, true),
            ("NodeAffinity", Hint::ResourcesFreed, false),
            ("NodeResourcesFit", Hint::PodPlacement, false),
            ("NodeResourcesFit", Hint::ResourcesFreed, true),
            ("NodeResourcesFit", Hint::DeviceClass, true),
            ("NodeResourcesFit", Hint::Devices, false),
            ("InterPodAffinity", Hint::ResourcesFreed, true),
            ("NominatedPods", Hint::PodPlacement, true),
            ("VolumeRestrictions", Hint::Storage, true),
        ] {
            let mut pending = queue(&[("a", 0)]);
            taken(&mut pending, s(0));
            pending.park("n/a", s(0), [filter].into());
            assert_eq!(pending.next_due(), Some(PARKED_MAX));

            pending.wake(s(0), &[hint].into());
            assert_eq!(pending.is_ready(), is_retried, "{filter} after {hint:?}");
        }
    }

    #[test]
    fn woken_pods_keep_their_order() {
        let mut pending = queue(&[("older", 0), ("newer", 0)]);
        taken(&mut pending, s(0));
        pending.park("n/older", s(1), BTreeSet::new());
        pending.park("n/newer", s(2), BTreeSet::new());

        pending.wake(s(9), &[Hint::Node].into());
        assert_eq!(taken(&mut pending, s(9)), ["older", "newer"]);
    }

    #[test]
    fn only_the_highest_priorities_skip_their_backoff() {
        let mut pending = SchedulingQueue::default();
        for priority in (0..).take(EARLY_RETRIES_PER_SECOND + 1) {
            let (key, waiting) = pod(&priority.to_string(), priority, 0);
            pending.set(&key, waiting);
            pending.take(s(0));
            pending.park(&key, s(0), BTreeSet::new());
        }

        pending.wake(s(0), &[Hint::Node].into());
        assert_eq!(taken(&mut pending, s(0)).len(), EARLY_RETRIES_PER_SECOND);
        assert_eq!(taken(&mut pending, BACKOFF_INITIAL), ["0"]);
    }

    #[test]
    fn changed_pod_is_retried_immediately() {
        let mut pending = queue(&[("a", 0)]);
        assert_eq!(taken(&mut pending, s(0)), ["a"]);
        pending.park("n/a", s(0), BTreeSet::new());
        let (key, same) = pod("a", 0, 0);
        pending.set(&key, same);
        assert!(!pending.is_ready());
        let (key, changed) = pod("a", 0, 1);
        pending.set(&key, changed);
        assert_eq!(taken(&mut pending, s(0)), ["a"]);
    }

    #[test]
    fn backoff_grows_to_limit_and_removed_pods_are_dropped() {
        let mut pending = queue(&[("a", 0)]);
        let mut waits = Vec::new();
        for _ in 0..6 {
            let now = pending.next_due().unwrap_or_default();
            assert_eq!(taken(&mut pending, now), ["a"]);
            pending.failed("n/a", now);
            waits.extend(pending.next_due().map(|due| (due - now).as_secs()));
        }
        assert_eq!(waits, [1, 2, 4, 8, 10, 10]);
        pending.remove("n/a");
        assert_eq!(pending.next_due(), None);
    }
}
