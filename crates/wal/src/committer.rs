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
    waiting: VecDeque<Waiter>,
    stop: bool,
}

/// A callback that waits until a position is durable.
struct Waiter {
    position: Position,
    callback: Callback,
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

        // A sync may have covered the position since the check. That is harmless: a waiter always causes another sync,
        // which reports the durable position even if it has nothing to write.
        self.shared.queue.lock().waiting.push_back(Waiter { position, callback });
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
            // The flag is read before the sync, so that the last sync covers every change made before the drop.
            let stop = self.wait_for_work();

            match self.log.sync() {
                Ok(durable) => self.notify(|position| position <= durable, &Ok(())),
                // The waiters stay queued until there is space. When stopping, they get the error instead.
                Err(SyncError::Full) if !stop => self.back_off(),
                Err(error) => self.notify(|_| true, &Err(error)),
            }

            if stop {
                return;
            }
        }
    }

    /// Blocks until a sync is due, and returns whether it is the last one.
    fn wait_for_work(&self) -> bool {
        let mut queue = self.queue.lock();
        while queue.waiting.is_empty() && !queue.stop {
            // Only a sync notices freed space. Callers reject work on a full disk, so no waiter may come to cause one.
            if self.log.is_full() {
                self.changed.wait_for(&mut queue, FULL_RETRY);
                break;
            }

            self.changed.wait(&mut queue);
        }
        queue.stop
    }

    /// Runs the callbacks whose position matches, outside the lock.
    fn notify(&self, matches: impl Fn(Position) -> bool, result: &Result<(), SyncError>) {
        let waiting = std::mem::take(&mut self.queue.lock().waiting);
        let (ready, remaining): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|waiter| matches(waiter.position));

        // New waiters may have registered since the list was taken, so add to it instead of replacing it.
        self.queue.lock().waiting.extend(remaining);

        for waiter in ready {
            (waiter.callback)(result.clone());
        }
    }

    /// Waits before a sync on a full disk is retried.
    fn back_off(&self) {
        let mut queue = self.queue.lock();
        // A stop that was signalled during the sync would not wake the wait below.
        if !queue.stop {
            self.changed.wait_for(&mut queue, FULL_RETRY);
        }
    }
}
