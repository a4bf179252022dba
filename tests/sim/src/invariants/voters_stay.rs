//! Failures never shrink the voter set.

use consensus::Status;

/// Checks a leader's status.
///
/// # Errors
/// Fails if there are too few voters.
pub(crate) fn check(status: &Status, expected: u64) -> Result<(), String> {
    let voters = status.voters.len() as u64;
    if voters < expected { Err(format!("{voters} of {expected} nodes vote")) } else { Ok(()) }
}
