//! A watcher on each node, which resumes where it stopped.

use std::sync::Arc;
use std::time::Duration;

use consensus::Node;
use futures::StreamExt;
use parking_lot::Mutex;
use store::{Revision, Scope, Storage, WatchError};
use tokio::time::sleep;

use crate::flaw::Flaw;
use crate::history::Value;
use crate::{client, trace};

/// Delay before restarting a watch.
const PAUSE: Duration = Duration::from_millis(100);

/// One change that a watcher saw.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Change {
    /// The transaction's revision.
    pub revision: u64,
    /// The record's key.
    pub key: String,
    /// The new value.
    pub value: Value,
}

/// The changes that one watcher saw, across restarts of its node.
#[derive(Clone, Debug, Default)]
pub struct WatchLog(Arc<Mutex<WatchState>>);

#[derive(Debug, Default)]
struct WatchState {
    /// The revision after which the watch starts.
    beginning: u64,
    changes: Vec<Change>,
}

impl WatchLog {
    /// Returns all changes in the order received.
    pub fn changes(&self) -> Vec<Change> {
        self.0.lock().changes.clone()
    }

    /// Starts a new history after this revision.
    pub fn restart(&self, beginning: u64) {
        *self.0.lock() = WatchState { beginning, changes: Vec::new() };
    }

    fn last(&self) -> Revision {
        let state = self.0.lock();
        Revision(state.changes.last().map_or(state.beginning, |change| change.revision))
    }

    /// Returns the revision after which a watch resumes.
    fn resume(&self, flaw: Option<Flaw>) -> Revision {
        let last = self.last();
        match flaw {
            Some(Flaw::WatchSkips) if last.0 > 0 => Revision(last.0 + 1),
            Some(Flaw::WatchRepeats) => Revision(last.0.saturating_sub(1)),
            _ => last,
        }
    }

    /// Watches until the node crashes.
    ///
    /// # Panics
    /// Panics if the revision has left the watch window. Runs are too short for that.
    pub async fn watch(self, node: Arc<Node>, flaw: Option<Flaw>) {
        loop {
            let scope = Scope { prefix: "register/".into(), index: None };
            if let Ok(mut watch) = node.watch(scope, self.resume(flaw)) {
                while let Some(batch) = watch.next().await {
                    match batch {
                        Ok(events) => {
                            let changes: Vec<Change> = events.iter().map(|event| change(event)).collect();
                            trace::record("told", &changes);
                            self.0.lock().changes.extend(changes);
                        }
                        Err(WatchError::Compacted { requested: wanted, oldest }) => {
                            panic!("window lost: wanted {wanted:?}, oldest {oldest:?}")
                        }
                        Err(WatchError::Lagged | WatchError::Disconnected) => break,
                    }
                }
            }

            sleep(PAUSE).await;
        }
    }
}

fn change(event: &store::Event) -> Change {
    let record = event.new.as_ref().or(event.old.as_ref());
    Change {
        revision: event.revision.0,
        key: record.map(|record| record.key.to_string()).unwrap_or_default(),
        value: event.new.as_ref().map_or(0, |new| client::parse(&new.body)),
    }
}
