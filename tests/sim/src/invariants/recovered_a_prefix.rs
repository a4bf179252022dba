//! A recovery starts from a state that actually existed; see [`crate::recovery::began_with_a_prefix`].

use crate::{Report, recovery};

/// Checks a run.
///
/// # Errors
/// Fails if the recovered state is not a prefix of the old history.
pub fn check(report: &Report) -> Result<(), String> {
    report.pre_recovery.as_ref().map_or(Ok(()), recovery::began_with_a_prefix)
}
