//! [`Host`] runs a [`Work`] over a queue of keys, with restarts, a watchdog, bounded capacity and status reporting.
//!
//! A host is an actix actor that is woken to check its queue. The keys wait in a set outside the mailbox, so a full
//! mailbox loses nothing. Each key runs as a task on the shared runtime, never concurrently with itself. After a panic
//! or a missed deadline, the work is dropped and rebuilt from its factory, so boot, restart and resync share one code
//! path.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime;
use tokio::time::Instant;
use tracing::{Instrument, Span, debug, error, warn, warn_span};

use crate::failure::{Crash, PanicTrigger, injected_panic, join_within};
use crate::metrics::QueueMetrics;
use crate::observation::{ActorKind, Observation, Supervised};
use crate::queue::{CAPACITY, Queue, Taken};

/// The mailbox size. One wake-up is enough, because it drains the whole inbox.
const MAILBOX_CAPACITY: usize = 1;

/// An urgent key that asks to run again within this time has not finished its work, and stays urgent.
const CONTINUATION_MAX: Duration = Duration::from_secs(1);

/// The error of a failed run. It is logged and reported in [`Observation::last_error`].
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// When to run a key again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Only when it is refreshed.
    Done,
    /// After this delay, or earlier if it is refreshed.
    After(Duration),
}

/// The bounds on a [`Work`]'s key type.
pub trait Key: Clone + Ord + Debug + Send + Sync + Unpin + 'static {}

impl<K: Clone + Ord + Debug + Send + Sync + Unpin + 'static> Key for K {}

/// A supervised reconciler. It reads a key's current state and moves it one step toward the desired state. Dropping it
/// must end all tasks that it owns.
pub trait Work: Send + Sync + 'static {
    /// The key type. Use `()` for a singleton.
    type Key: Key;

    /// Reconciles one key. It is level-triggered and may be called at any time, any number of times.
    fn run(&self, key: Self::Key) -> BoxFuture<'_, Result<Next, Error>>;

    /// Returns the number of a key's group. Groups take turns, so that one with many keys does not delay the others.
    fn group(_key: &Self::Key) -> u64
    where
        Self: Sized,
    {
        0
    }

    /// Returns how many keys may run concurrently.
    fn workers(&self) -> usize {
        1
    }

    /// Returns the Tokio runtime for the next run, if it is not the system's.
    fn runtime(&self) -> Option<runtime::Handle> {
        None
    }
}

/// A shared work item, which survives its host's restarts.
impl<W: Work> Work for Arc<W> {
    type Key = W::Key;

    fn run(&self, key: Self::Key) -> BoxFuture<'_, Result<Next, Error>> {
        W::run(self, key)
    }

    fn group(key: &Self::Key) -> u64 {
        W::group(key)
    }

    fn workers(&self) -> usize {
        W::workers(self)
    }

    fn runtime(&self) -> Option<runtime::Handle> {
        W::runtime(self)
    }
}

/// The supervision settings of a reconciler.
#[derive(Clone, Debug)]
pub struct Rules<K> {
    /// The name used in logs and observations.
    pub name: &'static str,
    /// A run that takes longer is aborted, and the work is rebuilt.
    pub deadline: Duration,
    /// The resync period and the keys to refresh with it, which recovers from lost notifications.
    pub resync: Option<(Duration, Vec<K>)>,
}

/// Requests a [`Host`]'s [`Observation`].
#[derive(Debug, Message)]
#[rtype(result = "Observation")]
struct Observe;

/// Requests a [`Host`]'s [`QueueMetrics`].
#[derive(Debug, Message)]
#[rtype(result = "QueueMetrics")]
struct Measure;

/// Tells a host to check its inbox.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Wake;

/// Makes a run panic.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct InjectPanic;

/// Stops a host. No new run starts, and the host releases its work.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Stop;

/// Keys that a host has not yet moved to its queue.
type Inbox<K> = Arc<Mutex<BTreeMap<K, Urgency>>>;

/// The priority of a queued key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// One of many keys, most of which need no work. Other keys do not wait behind all of them.
    Backlog,
    /// Normal queue order.
    Soon,
    /// Without waiting for the other keys in its group.
    Urgent,
}

/// The handle for sending to a host. It is cheap to clone.
#[derive(Clone)]
pub struct Handle<K: Ord + Clone + Send + 'static> {
    inbox: Inbox<K>,
    wake: Recipient<Wake>,
    observe: Recipient<Observe>,
    measure: Recipient<Measure>,
    inject_panic: Recipient<InjectPanic>,
    stop: Recipient<Stop>,
}

impl<K: Ord + Clone + Send + 'static> Debug for Handle<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handle")
    }
}

impl<K: Ord + Clone + Send + 'static> Handle<K> {
    /// Queues a key. It is safe for this to be lost or repeated.
    pub fn refresh(&self, key: K) {
        self.refresh_with(key, Urgency::Soon);
    }

    /// Queues a key with the given priority.
    pub fn refresh_with(&self, key: K, urgency: Urgency) {
        let mut inbox = self.inbox.lock();
        if inbox.len() < CAPACITY {
            inbox.entry(key).and_modify(|queued| *queued = urgency.max(*queued)).or_insert(urgency);
        }
        drop(inbox);

        // A full mailbox means that a wake-up is already pending. A closed one means that the host is stopping.
        let _ = self.wake.try_send(Wake);
    }

    /// Returns the host's status, or `None` if it has stopped.
    pub async fn observe(&self) -> Option<Observation> {
        self.observe.send(Observe).await.ok()
    }

    /// Returns the metrics of the host's queue, or `None` if it has stopped.
    pub async fn metrics(&self) -> Option<QueueMetrics> {
        self.measure.send(Measure).await.ok()
    }

    /// Stops the host and drops its work.
    pub async fn stop(&self) {
        let _ = self.stop.send(Stop).await;
    }
}

impl<K: Key> Supervised for Handle<K> {
    fn observe(&self) -> BoxFuture<'_, Option<Observation>> {
        Box::pin(self.observe())
    }

    fn inject_panic(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // A host that has stopped has nothing to restart.
            let _ = self.inject_panic.send(InjectPanic).await;
        })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop())
    }
}

/// The work's type is erased, so that the host and its actix machinery are compiled once per key type.
type SharedWork<K> = Arc<dyn Work<Key = K>>;

/// The actor that supervises a [`Work`].
pub(crate) struct Host<K: Key> {
    rules: Rules<K>,
    factory: Box<dyn Fn() -> SharedWork<K> + Send>,
    work: Option<SharedWork<K>>,
    inbox: Inbox<K>,
    queue: Queue<K>,
    /// The running keys, each with its urgency if it was taken again meanwhile.
    running: BTreeMap<K, Option<Urgency>>,
    timer: Option<SpawnHandle>,
    status: Observation,
    metrics: QueueMetrics,
    /// The number of keys taken from the queue.
    taken: u64,
    started: Instant,
    panic_trigger: PanicTrigger,
    /// The key that ran last, which an injected panic runs again.
    last_key: Option<K>,
}

impl<K: Key> Host<K> {
    /// Starts a host in an arbiter.
    pub(crate) fn start_in<W: Work<Key = K>>(
        arbiter: &ArbiterHandle,
        rules: Rules<K>,
        factory: impl Fn() -> W + Send + 'static,
    ) -> Handle<K> {
        Self::start_erased(arbiter, rules, Box::new(move || Arc::new(factory())), W::group)
    }

    fn start_erased(
        arbiter: &ArbiterHandle,
        rules: Rules<K>,
        factory: Box<dyn Fn() -> SharedWork<K> + Send>,
        group: fn(&K) -> u64,
    ) -> Handle<K> {
        let inbox = Inbox::<K>::default();
        let actor_inbox = inbox.clone();
        let addr = Host::start_in_arbiter(arbiter, move |_| Self {
            status: Observation::new(rules.name, ActorKind::Reconciler),
            rules,
            factory,
            work: None,
            inbox: actor_inbox,
            queue: Queue::grouped_by(group),
            running: BTreeMap::new(),
            timer: None,
            metrics: QueueMetrics::default(),
            taken: 0,
            started: Instant::now(),
            panic_trigger: PanicTrigger::default(),
            last_key: None,
        });

        Handle {
            inbox,
            wake: addr.clone().recipient(),
            observe: addr.clone().recipient(),
            measure: addr.clone().recipient(),
            inject_panic: addr.clone().recipient(),
            stop: addr.recipient(),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Starts the keys that are due, or sets the timer for the next.
    fn pump(&mut self, ctx: &mut Context<Self>) {
        let now = self.now();
        let arrived = std::mem::take(&mut *self.inbox.lock());
        for (key, urgency) in arrived {
            self.enqueue(key, urgency, now);
        }

        // Rebuilt work starts only after all runs of the previous instance have ended.
        while self.running.len() < self.work.as_ref().map_or(1, |work| work.workers()) {
            let Some(Taken { key, due, is_urgent }) = self.queue.take_with_details(now) else {
                return self.set_timer(now, ctx);
            };
            let urgency = if is_urgent { Urgency::Urgent } else { Urgency::Soon };

            self.taken += 1;
            if let Some(due) = due {
                self.metrics.queue_duration.observe(now.saturating_sub(due).as_secs_f64());
            }

            match self.running.get_mut(&key) {
                Some(again) => *again = Some(urgency).max(*again),
                None => self.run(key, urgency, ctx),
            }
        }
    }

    fn enqueue(&mut self, key: K, urgency: Urgency, at: Duration) {
        match urgency {
            Urgency::Urgent => self.queue.add_urgent(key, at),
            Urgency::Soon => self.queue.add(key, at),
            Urgency::Backlog => self.queue.add_to_backlog(key),
        };
    }

    fn set_timer(&mut self, now: Duration, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }

        if let Some(due) = self.queue.next_due() {
            self.timer = Some(ctx.run_later(due.saturating_sub(now), |host, ctx| host.pump(ctx)));
        }
    }

    fn run(&mut self, key: K, urgency: Urgency, ctx: &mut Context<Self>) {
        self.running.insert(key.clone(), None);

        let work = self.work.get_or_insert_with(&self.factory).clone();
        let runtime = work.runtime().unwrap_or_else(runtime::Handle::current);
        let running_key = key.clone();
        let reconcile = self.panic_trigger.clone().run(async move { work.run(running_key).await });
        let mut task = runtime.spawn(reconcile.instrument(self.span(&key)));

        let started_at = Instant::now();
        let deadline = self.rules.deadline;
        let outcome = async move { join_within(deadline, &mut task).await };
        ctx.spawn(outcome.into_actor(self).map(move |outcome, host, ctx| {
            host.metrics.work_duration.observe(started_at.elapsed().as_secs_f64());
            host.finish(key, urgency, outcome);
            host.pump(ctx);
        }));
    }

    fn span(&self, key: &K) -> Span {
        let is_singleton = size_of::<K>() == 0;
        if is_singleton {
            warn_span!(parent: None, "actor", name = %self.rules.name)
        } else {
            warn_span!(parent: None, "actor", name = %self.rules.name, ?key)
        }
    }

    fn finish(&mut self, key: K, urgency: Urgency, outcome: Result<Result<Next, Error>, Crash>) {
        if let Some((running_key, rerun)) = self.running.remove_entry(&key) {
            self.last_key = Some(running_key);
            if let Some(rerun_urgency) = rerun {
                self.enqueue(key.clone(), rerun_urgency, self.now());
            }
        }

        match outcome {
            Ok(result) => self.on_return(key, urgency, result),
            Err(crash) => self.on_crash(key, &crash),
        }
    }

    fn on_return(&mut self, key: K, urgency: Urgency, result: Result<Next, Error>) {
        let now = self.now();
        match result {
            Ok(next) => {
                self.status.runs += 1;
                self.queue.succeeded(&key);
                if let Next::After(wait) = next {
                    let urgency = if wait <= CONTINUATION_MAX { urgency } else { Urgency::Soon };
                    self.enqueue(key, urgency, now + wait);
                }
            }
            Err(error) => {
                let wait = self.queue.failed(key.clone(), now, rand::random());
                self.status.errors += 1;
                debug!(actor = self.rules.name, ?key, %error, "run failed; retrying in {wait:?}");
                self.status.last_error = Some(error.to_string());
            }
        }
    }

    /// Drops the work, whose state is now unknown, so that it is rebuilt.
    fn on_crash(&mut self, key: K, crash: &Crash) {
        self.work = None;
        self.status.record_crash(crash);
        warn!(actor = self.rules.name, ?key, why = crash.to_string(), "worker panicked or timed out; rebuilding it");

        let now = self.now();
        if self.queue.panicked(key.clone(), now, rand::random()) {
            error!(actor = self.rules.name, ?key, "key quarantined for a minute after repeated panics or timeouts");
        }
    }
}

impl<K: Key> Actor for Host<K> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);

        if let Some((period, keys)) = self.rules.resync.clone() {
            let refresh = move |host: &mut Self, ctx: &mut Context<Self>| {
                host.inbox.lock().extend(keys.iter().map(|key| (key.clone(), Urgency::Soon)));
                host.pump(ctx);
            };

            refresh(self, ctx);
            ctx.run_interval(period, refresh);
        }
    }
}

impl<K: Key> Handler<Wake> for Host<K> {
    type Result = ();

    fn handle(&mut self, _: Wake, ctx: &mut Self::Context) {
        self.pump(ctx);
    }
}

impl<K: Key> Handler<Observe> for Host<K> {
    type Result = MessageResult<Observe>;

    fn handle(&mut self, _: Observe, _: &mut Self::Context) -> Self::Result {
        let quarantined = self.queue.quarantined().map(|key| format!("{key:?}")).collect();
        let waiting = self.queue.len() + self.inbox.lock().len();
        MessageResult(Observation { waiting, quarantined, ..self.status.clone() })
    }
}

impl<K: Key> Handler<Measure> for Host<K> {
    type Result = MessageResult<Measure>;

    fn handle(&mut self, _: Measure, _: &mut Self::Context) -> Self::Result {
        self.metrics.depth = self.queue.depth(self.now());
        // A quarantine can remove a ready key, and a counter must not decrease.
        self.metrics.adds = self.metrics.adds.max(self.taken + self.metrics.depth as u64);
        self.metrics.retries = self.status.errors + self.status.rebuilt;
        MessageResult(self.metrics.clone())
    }
}

impl<K: Key> Handler<InjectPanic> for Host<K> {
    type Result = ();

    fn handle(&mut self, _: InjectPanic, ctx: &mut Self::Context) {
        if let Some(key) = self.running.keys().next().or(self.last_key.as_ref()).cloned() {
            self.panic_trigger.fire();
            self.enqueue(key, Urgency::Urgent, self.now());
            self.pump(ctx);
            return;
        }

        // A host that never had a key has nothing to run, so an empty task panics instead.
        let task = tokio::spawn(async { injected_panic() });
        ctx.spawn(task.into_actor(self).map(|joined: Result<(), _>, host, _| {
            if let Err(panic) = joined {
                host.status.record_crash(&Crash::Panic(panic));
            }
        }));
    }
}

impl<K: Key> Handler<Stop> for Host<K> {
    type Result = ();

    fn handle(&mut self, _: Stop, ctx: &mut Self::Context) {
        self.work = None;
        ctx.stop();
    }
}

#[cfg(test)]
mod tests;
