//! A single-process [`Storage`] without Raft or a disk, for tests and `dev` tools. It has no clock, so it fails
//! immediately where a replicated store would wait.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, ready};
use parking_lot::{Mutex, RwLock};

use crate::{
    Command, Entry, Freshness, Outcome, ReadError, Revision, Scope, State, Storage, View, Watch, WatchError, WatchHub,
    WriteError,
};

/// The only term.
const TERM: u64 = 1;

/// An in-memory [`Storage`]. Clones share the same store.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    state: Mutex<State>,
    /// The latest published view. It is separate from the state, so that readers never wait for a write.
    view: RwLock<View>,
    hub: WatchHub,
    cut_off: Mutex<Option<Duration>>,
}

impl MemoryStorage {
    /// Creates a storage from a state, such as one restored from a snapshot.
    #[must_use]
    pub fn new(state: State) -> Self {
        let view = RwLock::new(state.view());
        let hub = WatchHub::new(&state);
        Self(Arc::new(Inner { state: Mutex::new(state), view, hub, cut_off: Mutex::default() }))
    }

    /// Applies a command immediately.
    pub fn apply(&self, command: &Command) -> Outcome {
        // The lock is held to the end, so that concurrent writers publish in the order in which they applied.
        let mut state = self.0.state.lock();
        let entry = Entry { index: state.applied().index + 1, term: TERM };
        let applied = state.apply(entry, command);

        // Events come before the view, which bookmarks rely on; see `Storage`.
        self.0.hub.publish(&applied.events);
        *self.0.view.write() = state.view();
        applied.outcome
    }

    /// Returns the latest state.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.view.read().clone()
    }

    /// Simulates a quorum loss of the given duration, or ends it with `None`. Linearizable reads and proposals fail,
    /// while stale reads and watches keep working.
    pub fn cut_off(&self, since: Option<Duration>) {
        *self.0.cut_off.lock() = since;
    }

    /// Ends all watches, as a node without a leader does.
    pub fn disconnect_all(&self) {
        self.0.hub.disconnect_all();
    }

    fn read_now(&self, freshness: Freshness) -> Result<View, ReadError> {
        let view = self.view();
        match (freshness, self.behind()) {
            (Freshness::Linearizable, Some(since)) => Err(ReadError::NoQuorum(since)),
            (Freshness::AtLeast(requested), _) if requested > view.revision() => {
                Err(ReadError::Ahead { requested, newest: view.revision() })
            }
            _ => Ok(view),
        }
    }
}

impl Storage for MemoryStorage {
    fn read(&self, freshness: Freshness) -> BoxFuture<'_, Result<View, ReadError>> {
        ready(self.read_now(freshness)).boxed()
    }

    fn as_of(&self, revision: Revision) -> Option<View> {
        self.0.hub.as_of(&self.view(), revision)
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, WriteError>> {
        let outcome = match self.behind() {
            Some(since) => Err(WriteError::NotAccepted(format!("no leader for {since:?}"))),
            None => Ok(self.apply(&command)),
        };
        ready(outcome).boxed()
    }

    fn watch(&self, scope: Scope, after: Revision) -> Result<Watch, WatchError> {
        self.0.hub.watch(scope, after)
    }

    fn behind(&self) -> Option<Duration> {
        *self.0.cut_off.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::suite;

    #[test]
    fn passes_storage_suite() {
        block_on(suite::run(|| async { MemoryStorage::default() }));
    }

    #[test]
    fn rejects_linearizable_reads_and_writes_without_quorum() {
        let storage = MemoryStorage::default();
        storage.cut_off(Some(Duration::from_secs(3)));

        let no_quorum = ReadError::NoQuorum(Duration::from_secs(3));
        assert_eq!(block_on(storage.read(Freshness::Linearizable)), Err(no_quorum));
        assert!(block_on(storage.read(Freshness::Any)).is_ok());

        let proposal = block_on(storage.propose(suite::command(1, vec![], vec![suite::put("/a", "")])));
        assert!(matches!(proposal, Err(WriteError::NotAccepted(_))));

        storage.cut_off(None);
        assert!(block_on(storage.read(Freshness::Linearizable)).is_ok());
    }

    #[test]
    fn reports_unreached_revision() {
        let requested = Revision(1);
        let newest = Revision(0);
        let read = block_on(MemoryStorage::default().read(Freshness::AtLeast(requested)));
        assert_eq!(read, Err(ReadError::Ahead { requested, newest }));
    }
}
