//! Helpers for this crate's tests.

pub(crate) mod lab;

use std::time::Duration;

/// Long enough for any event in these tests, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Awaits an event, and panics after [`TIMEOUT`].
pub(crate) async fn with_timeout<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, event).await.expect("timed out")
}
