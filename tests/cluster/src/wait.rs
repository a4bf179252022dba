//! Polls the state of another process.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Bounds on the polling interval. It grows with the wait, because most checks start a process, and those would take
/// the CPU from the cluster.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Calls `check` until it succeeds or `limit` has passed. For API objects, use [`crate::Kubectl::becomes`].
///
/// # Errors
/// On timeout, returns the last error with `what` as context.
pub fn eventually<T>(what: &str, limit: Duration, check: impl FnMut() -> Result<T>) -> Result<T> {
    poll(what, limit, interval, check)
}

/// Like [`eventually`], with a fixed time between checks. Use it if the duration of the wait is measured.
///
/// # Errors
/// See [`eventually`].
pub fn poll_every<T>(period: Duration, what: &str, limit: Duration, check: impl FnMut() -> Result<T>) -> Result<T> {
    poll(what, limit, |_| period, check)
}

fn poll<T>(
    what: &str,
    limit: Duration,
    interval: impl Fn(Instant) -> Duration,
    mut check: impl FnMut() -> Result<T>,
) -> Result<T> {
    let start = Instant::now();
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(error) if start.elapsed() >= limit => {
                return Err(error).with_context(|| format!("{what}: timed out after {limit:?}"));
            }
            // awaited: another process, which does not notify us of changes
            Err(_) => std::thread::sleep(interval(start)),
        }
    }
}

/// Returns the minimum time between two checks of a wait that began at `start`.
pub(crate) fn interval(start: Instant) -> Duration {
    (start.elapsed() / 4).clamp(INTERVAL_MIN, INTERVAL_MAX)
}
