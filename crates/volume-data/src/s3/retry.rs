//! Repeats a failed request, so that a transfer continues after an outage.

use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{info, warn};

use super::error::{Class, Error};
use super::transport::TransportError;
use crate::job::Job;

/// Long enough for a server's restart, and short enough for a user who is waiting.
const BRIEF_OUTAGE: Duration = Duration::from_secs(15);

/// Five minutes, and time for the server to start.
const LONG_OUTAGE: Duration = Duration::from_secs(6 * 60);

/// The delay before the second attempt. It doubles after each failure.
const DELAY_MIN: Duration = Duration::from_millis(250);

/// Bounds how long a transfer stays idle after the server is back.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// The timeout for a response from a server that has worked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often one upload may arrive damaged. Waiting does not repair a path that damages every upload.
const DAMAGED_UPLOADS_MAX: u32 = 4;

/// How long an outage a store waits out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// About 15 seconds.
    Brief,
    /// More than five minutes, once a request has succeeded. Until then it is the same as `Brief`, so that a wrong
    /// address is reported quickly.
    Long,
}

/// The time between attempts, which tests replace.
pub trait Clock: Send + Sync + 'static {
    /// Returns the monotonic time.
    fn now(&self) -> Instant;

    /// Blocks for `delay`.
    ///
    /// # Errors
    /// Fails as soon as the job is cancelled.
    fn wait(&self, delay: Duration) -> io::Result<()>;
}

impl Clock for Job {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wait(&self, delay: Duration) -> io::Result<()> {
        self.wait_until(Instant::now() + delay)
    }
}

/// What a store's earlier requests have shown about the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerState {
    Unknown,
    Working,
    /// A request has given up, and none has succeeded since.
    Down,
}

/// When the attempts of one request happened.
struct Timeline {
    first_sent: Instant,
    first_failed: Instant,
    last_sent: Instant,
    last_failed: Instant,
}

/// Runs the requests of one store.
pub(super) struct Retrier {
    outage: Outage,
    clock: Box<dyn Clock>,
    server: Mutex<ServerState>,
}

impl Retrier {
    pub(super) fn new(outage: Outage, clock: impl Clock) -> Self {
        Self { outage, clock: Box::new(clock), server: Mutex::new(ServerState::Unknown) }
    }

    pub(super) fn response_timeout(&self) -> Duration {
        match self.server() {
            ServerState::Working => RESPONSE_TIMEOUT,
            ServerState::Unknown | ServerState::Down => BRIEF_OUTAGE,
        }
    }

    /// Calls `attempt` with the number of failures so far, until it succeeds or there is no point in repeating it.
    pub(super) fn run<T>(&self, attempt: impl Fn(u32) -> Result<T, Error>) -> Result<T, Error> {
        let first_sent = self.clock.now();
        let mut first_failed = None;
        let mut failures = 0;
        let mut damaged_uploads = 0;

        loop {
            let last_sent = self.clock.now();
            let error = match attempt(failures) {
                Ok(value) => {
                    self.record_success(failures);
                    return Ok(value);
                }
                Err(error) => error,
            };

            match error.class() {
                Class::Permanent => return Err(error),
                Class::NotS3 if self.server() != ServerState::Working => return Err(error),
                Class::Damaged => damaged_uploads += 1,
                Class::NotS3 | Class::Unavailable => {}
            }
            if damaged_uploads == DAMAGED_UPLOADS_MAX {
                return Err(error);
            }

            let last_failed = self.clock.now();
            let first_failed = *first_failed.get_or_insert(last_failed);
            if self.should_give_up(&Timeline { first_sent, first_failed, last_sent, last_failed }) {
                *self.server.lock() = ServerState::Down;
                return Err(error);
            }

            if failures == 0 {
                warn!(%error, "S3 request failed; retrying");
            }
            let delay = DELAY_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(DELAY_MAX);
            self.clock.wait(delay).map_err(|_| TransportError::Cancelled)?;
            failures += 1;
        }
    }

    fn server(&self) -> ServerState {
        *self.server.lock()
    }

    fn record_success(&self, failures: u32) {
        *self.server.lock() = ServerState::Working;
        if failures > 0 {
            info!(failures, "S3 request succeeded after retrying");
        }
    }

    fn should_give_up(&self, timeline: &Timeline) -> bool {
        match (self.server(), self.outage) {
            // rustic continues with the next file after a failure. Each file must not wait out the outage again.
            (ServerState::Down, _) => true,
            // One attempt can take minutes on a thin link, so count only the time in which the server was surely down.
            (ServerState::Working, Outage::Long) => timeline.last_sent >= timeline.first_failed + LONG_OUTAGE,
            _ => timeline.last_failed >= timeline.first_sent + BRIEF_OUTAGE,
        }
    }
}
