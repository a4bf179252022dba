//! Once all faults are healed, the cluster recovers by itself in bounded time.

use std::{fmt::Debug, time::Duration};

/// Formats the message for a condition that was not reached in time.
pub(crate) fn late(what: &str, patience: Duration, states: impl Debug) -> String {
    format!("{what} took over {patience:?}: {states:?}")
}
