//! Detects the panics and missed deadlines of actors, and injects panics for tests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::{JoinError, JoinHandle};

/// The delay after the first failure. It doubles with each further one.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_millis(200);

/// Maximum retry delay, so that a fix takes effect soon.
pub(crate) const BACKOFF_LONGEST: Duration = Duration::from_secs(30);

/// A failure that leaves an actor's state unknown, so that the actor must be rebuilt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Crash {
    #[error(transparent)]
    Panic(#[from] JoinError),
    #[error("no progress within its deadline")]
    Deadline,
}

/// Waits for a task, and aborts it at the deadline.
pub(crate) async fn join_within<T>(deadline: Duration, task: &mut JoinHandle<T>) -> Result<T, Crash> {
    let Ok(joined) = tokio::time::timeout(deadline, &mut *task).await else {
        task.abort();
        return Err(Crash::Deadline);
    };

    Ok(joined?)
}

/// Returns the delay before the next attempt. `jitter` is between 0 and 1, and shortens the delay by up to half.
pub(crate) fn backoff(earlier_failures: u32, jitter: f64) -> Duration {
    let factor = 2u32.saturating_pow(earlier_failures);
    let delay = BACKOFF_FIRST.saturating_mul(factor).min(BACKOFF_LONGEST);
    delay.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0)
}

/// Makes an actor's task panic at the point where it waits.
#[derive(Clone, Default)]
pub(crate) struct PanicTrigger(Arc<Notify>);

impl PanicTrigger {
    /// Makes one current call of [`Self::run`] panic, or the next one if there is none.
    pub(crate) fn fire(&self) {
        self.0.notify_one();
    }

    /// Runs `work` until it ends or the trigger fires.
    pub(crate) async fn run<T>(self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            () = self.0.notified() => injected_panic(),
            output = work => output,
        }
    }
}

pub(crate) fn injected_panic() -> ! {
    panic!("injected panic")
}
