//! Syncs the log and reports when changes are durable.
//!
//! It is a thread in production, because syncs block, and a task in virtual time in simulations. In both cases, changes
//! that arrive during a sync share the next one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use wal::{Committer, Log, Position, SyncError};

/// How the log is synced.
#[derive(Clone, Default)]
pub enum SyncMode {
    /// On a dedicated thread, because syncs block.
    #[default]
    Thread,
    /// On a task, in virtual time.
    Simulated(Simulated),
}

/// How a simulated disk is synced.
#[derive(Clone)]
pub struct Simulated {
    /// Returns the duration of the next sync.
    pub delay: Arc<dyn Fn() -> Duration + Send + Sync>,
    /// A deliberate bug, to check that the simulation detects it.
    pub bug: Option<SeededBug>,
}

/// A bug that a simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeededBug {
    /// Entries count as durable before they are synced.
    AcknowledgeBeforeSync,
    /// Votes count as durable before they are synced.
    ForgetVotes,
}

/// Called once with the result.
type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Syncs the log whenever a caller waits for durability.
pub(crate) enum Syncer {
    Thread(Committer),
    Task(Task),
}

pub(crate) struct Task {
    waiting: Arc<Waiting>,
    bug: Option<SeededBug>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Waiting {
    /// Bounded by the log's limit on unsynced data.
    callbacks: Mutex<VecDeque<(Position, Callback)>>,
    more: Notify,
}

impl Syncer {
    pub(crate) fn start(log: Arc<Log>, syncing: SyncMode) -> io::Result<Self> {
        match syncing {
            SyncMode::Thread => Ok(Self::Thread(Committer::start(log)?)),
            SyncMode::Simulated(simulated) => {
                let waiting = Arc::new(Waiting::default());
                let bug = simulated.bug;
                let task = tokio::spawn(run(log, waiting.clone(), simulated));
                Ok(Self::Task(Task { waiting, bug, task }))
            }
        }
    }

    /// Calls `callback` once `position` is durable or the sync has failed.
    pub(crate) fn when_durable(&self, position: Position, callback: Callback) {
        match self {
            Self::Thread(committer) => {
                committer.when_durable(position, Box::new(|result| callback(result.map_err(io::Error::other))));
            }
            Self::Task(task) if task.bug == Some(SeededBug::AcknowledgeBeforeSync) => {
                task.wait(position, Box::new(|_| ()));
                callback(Ok(()));
            }
            Self::Task(task) => task.wait(position, callback),
        }
    }

    /// Waits until a vote is durable.
    pub(crate) async fn vote_durable(&self, position: Position) -> io::Result<()> {
        if matches!(self, Self::Task(task) if task.bug == Some(SeededBug::ForgetVotes)) {
            return Ok(());
        }

        let (sender, receiver) = oneshot::channel();
        self.when_durable(position, Box::new(|result| drop(sender.send(result))));
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("the log is no longer synced")))
    }
}

impl Task {
    fn wait(&self, position: Position, callback: Callback) {
        self.waiting.callbacks.lock().push_back((position, callback));
        self.waiting.more.notify_one();
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(log: Arc<Log>, waiting: Arc<Waiting>, simulated: Simulated) {
    loop {
        if waiting.callbacks.lock().is_empty() && !log.is_full() {
            waiting.more.notified().await;
        }

        tokio::time::sleep((simulated.delay)()).await;
        let result = match log.sync() {
            Ok(_) => Ok(()),
            Err(SyncError::Full) => continue, // Retry until there is space, as the thread does.
            Err(error) => Err(error),
        };

        // The callbacks run without the lock, because the loop takes it again to put some of them back.
        let durable = log.durable();
        let callbacks = std::mem::take(&mut *waiting.callbacks.lock());
        for (position, callback) in callbacks {
            match &result {
                Ok(()) if position > durable => waiting.callbacks.lock().push_back((position, callback)),
                Ok(()) => callback(Ok(())),
                Err(error) => callback(Err(io::Error::other(error.clone()))),
            }
        }
    }
}
