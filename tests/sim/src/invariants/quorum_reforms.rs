//! Once all faults are healed, the cluster recovers by itself in bounded time.

use std::fmt::Debug;
use std::time::Duration;

/// Formats the message for a condition that was not reached in time.
pub(crate) fn timed_out(what: &str, timeout: Duration, states: impl Debug) -> String {
    format!("{what} took over {timeout:?}: {states:?}")
}
