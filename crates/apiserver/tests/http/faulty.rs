//! An in-memory store with injected faults. The name of the written object selects the fault.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, pending};
use store::{
    Command, Freshness, MemoryStorage, Op, Outcome, ReadError, Revision, Scope, Storage, View, Watch, WatchError,
    WriteError,
};
use tokio::sync::Notify;

/// Writing an object of this name panics.
pub(crate) const PANICS: &str = "panics";

/// Writing an object of this name never completes.
pub(crate) const HANGS: &str = "hangs";

/// Writing an object of this name waits for [`Gate::open`].
pub(crate) const WAITS: &str = "waits";

/// Blocks one write.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// Notified when the write arrives.
    pub(crate) reached: Notify,
    /// Notify this to let the write continue.
    pub(crate) open: Notify,
}

/// An in-memory store with faults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faulty {
    pub(crate) memory: MemoryStorage,
    pub(crate) gate: Arc<Gate>,
}

impl Storage for Faulty {
    fn read(&self, freshness: Freshness) -> BoxFuture<'_, Result<View, ReadError>> {
        self.memory.read(freshness)
    }

    fn as_of(&self, revision: Revision) -> Option<View> {
        self.memory.as_of(revision)
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, WriteError>> {
        match written(&command) {
            PANICS => panic!("injected store panic"),
            HANGS => pending().boxed(),
            WAITS => async move {
                self.gate.reached.notify_one();
                self.gate.open.notified().await;
                self.memory.propose(command).await
            }
            .boxed(),
            _ => self.memory.propose(command),
        }
    }

    fn watch(&self, scope: Scope, after: Revision) -> Result<Watch, WatchError> {
        self.memory.watch(scope, after)
    }

    fn behind(&self) -> Option<Duration> {
        self.memory.behind()
    }
}

/// Returns the name of the first object written, or an empty string.
fn written(command: &Command) -> &str {
    let mut keys = command.ops.iter().filter_map(|op| match op {
        Op::Put { key, .. } => Some(apiserver::object::name_of(key)),
        _ => None,
    });
    keys.next().unwrap_or_default()
}
