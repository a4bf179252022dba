//! Deletes expired Events. Runs on the leader; [`controllers::event_ttl`] decides which are due.
//!
//! As with upstream's etcd leases, the deletions bypass admission. They are batched in transactions that are fenced by
//! the leader's term and apply only if the Events are unchanged. Watchers see the deletions.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::event::CORE_EVENT;
use apiserver::object;
use controllers::event_ttl::{Due, Expiry};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use node_base::handles::Store;
use parking_lot::Mutex;
use store::{Event, Guard, Op, Scope, Storage, Watch};
use supervisor::{Error, Next, Rules, Work};

/// Maximum interval between reads of the watch. The store must retain its recent changes for this long, or the actor
/// relists.
const PERIOD: Duration = Duration::from_secs(10);

/// Pause between transactions while more Events are due. This deletes about 1,000 Events per second, as many as a busy
/// cluster writes. At a higher rate, a backlog would push all other changes out of the watch window.
const PAUSE: Duration = Duration::from_millis(200);

/// Events listed between yields to the runtime.
const YIELD_EVERY: usize = 4096;

/// Returns the supervision settings for [`EventExpiry`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "event-expiry", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that deletes Events after their TTL.
pub(crate) struct EventExpiry {
    store: Store,
    /// Zero means that Events never expire.
    ttl: Duration,
    index: Mutex<Option<EventIndex>>,
}

/// The leader's index of Events for one term.
struct EventIndex {
    term: u64,
    /// A step of the clock invalidates the write times.
    clock_steps: u64,
    expiry: Expiry,
    changes: Watch,
}

impl EventExpiry {
    pub(crate) fn new(store: Store, ttl: Duration) -> Self {
        Self { store, ttl, index: Mutex::default() }
    }

    /// On the leader, deletes one batch of expired Events, and returns when to run again.
    async fn expire(&self) -> Result<Next, Error> {
        // Unless this run puts the index back, the next one relists.
        let index = self.index.lock().take();
        let Some(term) = self.store.leading() else { return Ok(Next::Done) };
        if self.ttl.is_zero() {
            return Ok(Next::Done);
        }

        let timeline = clock::timeline();
        let mut index = match index.filter(|index| index.term == term && index.clock_steps == timeline.step_count()) {
            Some(index) => index,
            None => self.relist(term, &timeline).await?,
        };
        let now = timeline.now();
        index.catch_up(now)?;

        let view = self.store.view().await?;
        let ttl = SignedDuration::try_from(timeline.safe_age(self.ttl)).unwrap_or(SignedDuration::MAX);
        let read = |key: &str| view.get(key).map(|record| Arc::new(object::decode(record)));
        let Due { expired, next } = index.expiry.due(now, ttl, read);

        // The index goes back before the write, so that a rejected write causes no relist. The watch reports the
        // deletions.
        *self.index.lock() = Some(index);

        if expired.is_empty() {
            let remaining = next.map(|at| Duration::try_from(at.duration_since(now)).unwrap_or_default());
            return Ok(Next::After(remaining.unwrap_or(PERIOD).min(PERIOD)));
        }

        let unchanged = expired.iter().map(|(revision, key)| Guard::Unchanged(key.clone(), store::Revision(*revision)));
        let guards = unchanged.chain([Guard::Term(term)]).collect();
        let deletions = expired.into_iter().map(|(_, key)| Op::Delete(key)).collect();
        self.store.write(guards, deletions).await?;
        Ok(Next::After(PAUSE))
    }

    async fn relist(&self, term: u64, timeline: &clock::Timeline) -> Result<EventIndex, Error> {
        let view = self.store.view().await?;
        let prefix = object::prefix(&CORE_EVENT, "");

        let mut expiry = Expiry::new(timeline.now());
        for (index, record) in view.range(&prefix, None).enumerate() {
            expiry.on_existing(record.modified.0, record.key.clone());
            if index % YIELD_EVERY == YIELD_EVERY - 1 {
                tokio::task::yield_now().await;
            }
        }

        let changes = self.store.raft.watch(Scope { prefix, index: None }, view.revision())?;
        Ok(EventIndex { term, clock_steps: timeline.step_count(), expiry, changes })
    }
}

impl EventIndex {
    /// Applies the changes that the watch has already received.
    fn catch_up(&mut self, now: Timestamp) -> Result<(), Error> {
        while let Some(batch) = self.changes.next().now_or_never() {
            for event in batch.ok_or("the watch ended")??.iter() {
                self.apply(event, now);
            }
        }
        Ok(())
    }

    fn apply(&mut self, event: &Event, now: Timestamp) {
        if let Some(old) = &event.old {
            self.expiry.forget(old.modified.0, &old.key);
        }
        if let Some(new) = &event.new {
            self.expiry.on_write(new.modified.0, new.key.clone(), now);
        }
    }
}

impl Work for EventExpiry {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.expire())
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.store.leading().map(|_| node_base::handles::threads::bulk())
    }
}
