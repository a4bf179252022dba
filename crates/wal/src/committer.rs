//! Group commit: a thread that syncs the log and notifies waiters.
//!
//! Changes accumulate while one sync runs, and the next sync covers them all. Simulations call [`Log::sync`] directly
//! instead.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::log::{Log, Position, SyncError};

/// Retry interval on a full disk, short enough that freed space is used without a noticeable delay.
const FULL_RETRY: Duration = Duration::from_millis(100);

/// Called once, on the committer's thread or the caller's. Keep it short.
pub type Callback = Box<dyn FnOnce(Result<(), SyncError>) + Send>;

/// Owns the commit thread. Dropping it syncs pending changes and stops the thread.
#[derive(Debug)]
pub struct Committer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    log: Arc<Log>,
    /// Bounded by the log's `pending_bytes`, because each waiter belongs to an unsynced change.
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Shared").field("log", &self.log).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Queue {
    /// Unordered, because callers race between making a change and registering here.
    waiting: VecDeque<(Position, Callback)>,
    stop: bool,
}

impl Committer {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(log: Arc<Log>) -> io::Result<Self> {
        let shared = Arc::new(Shared { log, queue: Mutex::default(), changed: Condvar::new() });
        let runner = shared.clone();
        let thread = std::thread::Builder::new().name("wal-commit".into()).spawn(move || runner.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Calls `callback` once `position` is durable or the log has failed. A full disk delays the call until there is
    /// space; see [`Log::is_full`].
    pub fn when_durable(&self, position: Position, callback: Callback) {
        if position <= self.shared.log.durable() {
            return callback(Ok(()));
        }
        self.shared.queue.lock().waiting.push_back((position, callback));
        self.shared.changed.notify_one();
    }

    /// Blocks until `position` is durable.
    ///
    /// # Errors
    /// See [`SyncError`].
    pub fn wait(&self, position: Position) -> Result<(), SyncError> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        self.when_durable(position, Box::new(move |result| drop(sender.send(result))));
        receiver.recv().unwrap_or_else(|_| Err(SyncError::Failed("the commit thread ended".into())))
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.shared.queue.lock().stop = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(&self) {
        loop {
            let stop = {
                let mut queue = self.queue.lock();
                while queue.waiting.is_empty() && !queue.stop {
                    if self.log.is_full() {
                        self.changed.wait_for(&mut queue, FULL_RETRY);
                        break; // The next sync finds out whether there is space again.
                    }
                    self.changed.wait(&mut queue);
                }
                queue.stop
            };
            match self.log.sync() {
                Ok(durable) => self.notify(|position| position <= durable, &Ok(())),
                Err(SyncError::Full) if !stop => self.back_off(),
                Err(error) => self.notify(|_| true, &Err(error)),
            }
            if stop {
                return;
            }
        }
    }

    /// Runs the callbacks whose position matches, outside the lock.
    fn notify(&self, matches: impl Fn(Position) -> bool, result: &Result<(), SyncError>) {
        let waiting = std::mem::take(&mut self.queue.lock().waiting);
        let (ready, left): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|(position, _)| matches(*position));
        self.queue.lock().waiting.extend(left);
        for (_, callback) in ready {
            callback(result.clone());
        }
    }

    fn back_off(&self) {
        let mut queue = self.queue.lock();
        if !queue.stop {
            self.changed.wait_for(&mut queue, FULL_RETRY);
        }
    }
}
