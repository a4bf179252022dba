//! A former member with its old disk does not affect a cluster that was recovered without it.

use std::fmt::Debug;

/// Checks that the survivor's term and leadership are unchanged.
///
/// # Errors
/// Fails if they changed.
pub(crate) fn check<T: PartialEq + Debug>(before: &T, now: &T) -> Result<(), String> {
    if before == now {
        Ok(())
    } else {
        Err(format!("the survivor's term and leadership changed from {before:?} to {now:?}"))
    }
}
