//! Finds the threads and runtimes of this process that are stuck.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

static WATCHED: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

struct Entry {
    name: &'static str,
    state: Weak<State>,
    /// The value of [`State::steps`] at the previous check.
    checked_steps: Option<u64>,
}

#[derive(Debug)]
struct State {
    /// Counts a runtime's responses, or the starts and ends of a thread's work. It is odd while such a thread is busy.
    steps: AtomicU64,
    /// Requests a runtime's next response.
    ping: Option<Notify>,
}

fn register(name: &'static str, ping: Option<Notify>) -> Arc<State> {
    let state = Arc::new(State { steps: AtomicU64::default(), ping });

    let mut watched = WATCHED.lock();
    watched.retain(|entry| entry.state.strong_count() > 0);
    watched.push(Entry { name, state: Arc::downgrade(&state), checked_steps: None });
    state
}

/// Returns a task that shows that its runtime still runs tasks. The runtime is watched until it drops the task.
pub fn respond(name: &'static str) -> impl Future<Output = ()> + Send {
    let state = register(name, Some(Notify::new()));

    async move {
        while let Some(ping) = &state.ping {
            ping.notified().await;
            state.steps.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A thread without a runtime. It may wait for work indefinitely, but must finish the work that it starts.
#[derive(Debug)]
pub struct WatchedThread(Arc<State>);

impl WatchedThread {
    /// Watches a thread until the result is dropped.
    pub fn new(name: &'static str) -> Self {
        Self(register(name, None))
    }

    /// Marks the start of a piece of work, which ends when the result is dropped.
    pub fn busy(&mut self) -> Busy<'_> {
        self.0.steps.fetch_add(1, Ordering::Relaxed);
        Busy(&self.0)
    }
}

/// A piece of work of a [`WatchedThread`].
#[derive(Debug)]
#[must_use]
pub struct Busy<'a>(&'a State);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.steps.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the names of the threads that have owed progress since the previous call.
pub(crate) fn find_stuck() -> Vec<&'static str> {
    let mut stuck = Vec::new();

    for entry in WATCHED.lock().iter_mut() {
        let Some(state) = entry.state.upgrade() else { continue };
        let steps = state.steps.load(Ordering::Relaxed);

        let owes_progress = state.ping.is_some() || !steps.is_multiple_of(2);
        if entry.checked_steps.replace(steps) == Some(steps) && owes_progress {
            stuck.push(entry.name);
        }

        if let Some(ping) = &state.ping {
            ping.notify_one();
        }
    }

    stuck
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn only_unfinished_work_and_unanswered_pings_count_as_stuck() {
        let _idle = WatchedThread::new("idle");
        let mut thread = WatchedThread::new("thread");
        let mut task = Box::pin(respond("runtime"));

        let work = thread.busy();
        assert!(find_stuck().is_empty());
        assert_eq!(find_stuck(), ["thread", "runtime"]);

        drop(work);
        let next_work = thread.busy();
        assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(find_stuck().is_empty());

        drop(next_work);
        assert_eq!(find_stuck(), ["runtime"]);

        drop(task);
        assert!(find_stuck().is_empty());
    }
}
