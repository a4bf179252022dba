//! One connection's entry in a budget, and the guards that charge resources to it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::time::{Instant, timeout};

use crate::cost::Resource;
use crate::victims::Candidate;
use crate::{Budget, Cost, Source};

/// With its default timeouts, the API server closes every unauthenticated connection within this time.
const UNAUTHENTICATED_LIFETIME_MAX: Duration = Duration::from_secs(120);

/// A connection's use of one resource.
#[derive(Debug)]
struct Gauge {
    used: AtomicUsize,
    /// Written only under the ledger's lock.
    reserved: AtomicUsize,
}

impl Gauge {
    fn new(used: usize) -> Self {
        Self { used: used.into(), reserved: 0.into() }
    }

    /// Returns whether the reservation still covers the use.
    fn add(&self, amount: usize) -> bool {
        amount == 0 || self.used.fetch_add(amount, SeqCst) + amount <= self.reserved.load(SeqCst)
    }

    fn subtract(&self, amount: usize) {
        if amount > 0 {
            self.used.fetch_sub(amount, SeqCst);
        }
    }

    fn raise_reservation(&self) -> usize {
        let used = self.used.load(SeqCst);
        self.reserved.fetch_max(used, SeqCst).max(used)
    }
}

/// The state that a connection shares with the ledger.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) id: u64,
    source: AtomicU64,
    bytes: Gauge,
    files: Gauge,
    /// The number of [`Busy`] guards.
    busy: AtomicUsize,
    opened: Instant,
    /// When the last of them was dropped, in milliseconds after `opened`.
    idle_since: AtomicU64,
    is_authenticated: AtomicBool,
    is_shed: AtomicBool,
    task: AtomicWaker,
}

impl Usage {
    pub(crate) fn new(id: u64, source: Source) -> Self {
        Self {
            id,
            source: source.0.into(),
            bytes: Gauge::new(Cost::SOCKET.bytes),
            files: Gauge::new(Cost::SOCKET.files),
            busy: 0.into(),
            opened: Instant::now(),
            idle_since: 0.into(),
            is_authenticated: false.into(),
            is_shed: false.into(),
            task: AtomicWaker::new(),
        }
    }

    pub(crate) fn reservation(&self) -> Cost {
        Cost { bytes: self.bytes.reserved.load(SeqCst), files: self.files.reserved.load(SeqCst) }
    }

    pub(crate) fn raise_reservation(&self) -> Cost {
        Cost { bytes: self.bytes.raise_reservation(), files: self.files.raise_reservation() }
    }

    /// Sets the reservation to the current use. It passes through zero, so that a concurrent charge is either included
    /// or waits for the lock.
    pub(crate) fn reset_reservation(&self) -> Cost {
        self.bytes.reserved.store(0, SeqCst);
        self.files.reserved.store(0, SeqCst);
        self.raise_reservation()
    }

    pub(crate) fn candidate(&self, resource: Resource, now: Instant) -> Candidate {
        Candidate {
            id: self.id,
            source: Source(self.source.load(Relaxed)),
            amount: self.reservation().of(resource),
            idle_millis: self.idle_millis(now),
        }
    }

    fn age_millis(&self, now: Instant) -> u64 {
        u64::try_from(now.duration_since(self.opened).as_millis()).unwrap_or(u64::MAX)
    }

    fn idle_millis(&self, now: Instant) -> Option<u64> {
        (self.busy.load(SeqCst) == 0).then(|| self.age_millis(now).saturating_sub(self.idle_since.load(Relaxed)))
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Relaxed)
    }

    pub(crate) fn set_authenticated(&self) {
        self.is_authenticated.store(true, Relaxed);
    }

    pub(crate) fn is_shed(&self) -> bool {
        self.is_shed.load(SeqCst)
    }

    pub(crate) fn shed(&self) {
        self.is_shed.store(true, SeqCst);
        self.task.wake();
    }
}

/// A connection's place in a [`Budget`]. It is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Permit(Arc<Registration>);

#[derive(Debug)]
struct Registration {
    budget: Budget,
    usage: Arc<Usage>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.budget.release(&self.usage);
    }
}

impl Permit {
    pub(crate) fn new(budget: Budget, usage: Arc<Usage>) -> Self {
        Self(Arc::new(Registration { budget, usage }))
    }

    /// Runs `work`, or returns `None` as soon as the connection is shed. Only the task that polled last is woken.
    ///
    /// `work` is pinned by the caller, because an `async fn` would hold two copies of it.
    pub async fn until_shed<F: Future + Unpin>(&self, mut work: F) -> Option<F::Output> {
        poll_fn(|context| {
            self.wake_when_shed(context);
            if self.is_shed() {
                return Poll::Ready(None);
            }
            Pin::new(&mut work).poll(context).map(Some)
        })
        .await
    }

    /// Runs the relay of an encrypted API connection. A relay cannot see requests, so the connection counts as busy, and
    /// as authenticated once the API server has kept it open for long enough.
    pub async fn relay_to_api<F: Future + Unpin>(&self, buffers: Cost, mut relay: F) -> F::Output {
        let _busy = self.busy(buffers);
        if let Ok(outcome) = timeout(UNAUTHENTICATED_LIFETIME_MAX, &mut relay).await {
            return outcome;
        }

        self.mark_authenticated();
        relay.await
    }

    pub(crate) fn wake_when_shed(&self, context: &Context<'_>) {
        self.0.usage.task.register(context.waker());
    }

    /// Returns whether the connection must close.
    #[must_use]
    pub fn is_shed(&self) -> bool {
        self.0.usage.is_shed()
    }

    /// Counts the connection towards the client that a trusted proxy named.
    pub fn set_source(&self, source: Source) {
        self.0.usage.source.store(source.0, Relaxed);
    }

    /// From now on, only other authenticated connections can displace this one.
    pub fn mark_authenticated(&self) {
        if !self.is_authenticated() {
            self.0.budget.authenticate(&self.0.usage);
        }
    }

    /// Returns whether [`Self::mark_authenticated`] took effect.
    #[must_use]
    pub fn is_authenticated(&self) -> bool {
        self.0.usage.is_authenticated()
    }

    /// Returns how long the connection has had no [`Busy`] guard, or `None` if it has one.
    #[must_use]
    pub fn idle_time(&self) -> Option<Duration> {
        self.0.usage.idle_millis(Instant::now()).map(Duration::from_millis)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.0.usage.busy.load(SeqCst) > 0
    }

    /// Charges `cost` until the guard is dropped. It never waits: if the budget is exceeded, connections are shed.
    pub fn charge(&self, cost: Cost) -> Charge {
        self.add(cost);
        Charge { permit: self.clone(), cost }
    }

    /// Like [`Self::charge`], for the rest of the connection's life.
    pub fn charge_until_closed(&self, cost: Cost) {
        self.add(cost);
    }

    /// Like [`Self::charge`], for work that keeps the connection from being idle.
    pub fn busy(&self, cost: Cost) -> Busy {
        self.0.usage.busy.fetch_add(1, SeqCst);
        Busy(self.charge(cost))
    }

    pub(crate) fn add(&self, cost: Cost) {
        let usage = &self.0.usage;
        let has_bytes = usage.bytes.add(cost.bytes);
        let has_files = usage.files.add(cost.files);
        if !has_bytes || !has_files {
            self.0.budget.reserve(usage);
        }
    }

    pub(crate) fn subtract(&self, cost: Cost) {
        self.0.usage.bytes.subtract(cost.bytes);
        self.0.usage.files.subtract(cost.files);
    }
}

/// Resources that a connection holds until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    permit: Permit,
    cost: Cost,
}

impl Charge {
    pub(crate) fn set_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.cost.bytes, bytes);
        self.permit.add(Cost::memory(bytes.saturating_sub(before)));
        self.permit.subtract(Cost::memory(before.saturating_sub(bytes)));
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.permit.subtract(self.cost);
    }
}

/// A request or a relayed stream in progress, and the resources that it holds.
#[derive(Debug)]
#[must_use]
pub struct Busy(Charge);

impl Busy {
    pub(crate) fn permit(&self) -> &Permit {
        &self.0.permit
    }

    /// Charges more memory until the guard is dropped.
    pub fn add_bytes(&mut self, bytes: usize) {
        self.0.set_bytes(self.0.cost.bytes + bytes);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        // The time is stored first, so that the connection never appears to have been idle during a long request.
        let usage = &self.permit().0.usage;
        usage.idle_since.store(usage.age_millis(Instant::now()), Relaxed);
        usage.busy.fetch_sub(1, SeqCst);
    }
}
