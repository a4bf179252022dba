//! Deletes expired Events. Runs on the leader; [`controllers::expiry`] decides which are due.
//!
//! As with upstream's etcd leases, the deletions bypass admission. They are batched in transactions that are fenced by
//! the leader's term and apply only if the Events are unchanged. Watchers see the deletions.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::event::CORE_EVENT;
use apiserver::object;
use controllers::expiry::{Due, Expiry};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use store::{Event, Guard, Op, Scope, Storage, Watch};

use crate::context::Context;
use supervisor::{Error, Next, Rules, Work};

/// Maximum interval between reads of the watch. The store must retain its recent changes for this long, or the actor
/// relists.
const PERIOD: Duration = Duration::from_secs(10);

/// Pause between transactions while more Events are due. This deletes about 1,000 Events per second, as many as a busy
/// cluster writes. At a higher rate, a backlog would push all other changes out of the watch window.
const PAUSE: Duration = Duration::from_millis(200);

/// Events listed between yields to the runtime.
const AT_ONCE: usize = 4096;

/// Returns the supervision settings for [`EventExpiry`].
pub fn rules() -> Rules<()> {
    Rules { name: "event-expiry", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that deletes Events after their TTL.
pub struct EventExpiry {
    context: Arc<Context>,
    known: Mutex<Option<Known>>,
}

/// The leader's index of Events for one term.
struct Known {
    term: u64,
    expiry: Expiry,
    news: Watch,
}

impl EventExpiry {
    /// Creates the actor.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, known: Mutex::default() }
    }

    async fn expire(&self) -> Result<Next, Error> {
        let ttl = self.context.config.api.event_ttl_seconds;
        let known = self.known.lock().take();
        let Some(term) = self.context.leading().filter(|_| ttl > 0) else { return Ok(Next::Done) };
        let mut known = match known.filter(|known| known.term == term) {
            Some(known) => known,
            None => self.learn(term).await?,
        };
        let now = clock::now();
        // After any error from here on, the index is dropped and the next run relists.
        while let Some(batch) = known.news.next().now_or_never() {
            batch.ok_or("the watch ended")??.iter().for_each(|event| known.note(event, now));
        }
        let view = self.context.view().await?;
        let ttl = SignedDuration::from_secs(i64::try_from(ttl).unwrap_or(i64::MAX));
        let read = |key: &str| view.get(key).map(|record| Arc::new(object::decode(record)));
        let Due { expired, next } = known.expiry.due(now, ttl, read);
        *self.known.lock() = Some(known);
        if expired.is_empty() {
            let rest = next.map(|at| Duration::try_from(at.duration_since(now)).unwrap_or_default());
            return Ok(Next::After(rest.unwrap_or(PERIOD).min(PERIOD)));
        }
        let unchanged = expired.iter().map(|(at, key)| Guard::Unchanged(key.clone(), store::Revision(*at)));
        let guards = unchanged.chain([Guard::Term(term)]).collect();
        self.context.write(guards, expired.iter().map(|(_, key)| Op::Delete(key.clone())).collect()).await?;
        Ok(Next::After(PAUSE))
    }

    async fn learn(&self, term: u64) -> Result<Known, Error> {
        let (view, prefix) = (self.context.view().await?, object::prefix(&CORE_EVENT, ""));
        let mut expiry = Expiry::new(clock::now());
        for (at, record) in view.range(&prefix, None).enumerate() {
            expiry.found(record.modified.0, record.key.clone());
            if at % AT_ONCE == AT_ONCE - 1 {
                tokio::task::yield_now().await;
            }
        }
        let news = self.context.raft.watch(Scope { prefix, index: None }, view.revision())?;
        Ok(Known { term, expiry, news })
    }
}

impl Known {
    fn note(&mut self, event: &Event, now: Timestamp) {
        if let Some(old) = &event.old {
            self.expiry.forget(old.modified.0, &old.key);
        }
        if let Some(new) = &event.new {
            self.expiry.written(new.modified.0, new.key.clone(), now);
        }
    }
}

impl Work for EventExpiry {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.expire())
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.context.leading().map(|_| crate::context::threads::bulk())
    }
}
