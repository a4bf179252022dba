//! Polls the state of another process.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `check` until it succeeds or `limit` has passed.
///
/// # Errors
/// On timeout, returns the last error with `what` as context.
pub fn eventually<T>(what: &str, limit: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() >= deadline => {
                return Err(error).with_context(|| format!("{what}: timed out after {limit:?}"));
            }
            // awaited: another process, which does not notify us of changes
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
