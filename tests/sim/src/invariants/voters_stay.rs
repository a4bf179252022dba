//! Failures never shrink the voter set.

use consensus::Status;

/// Checks a leader's status.
///
/// # Errors
/// Fails if there are too few voters.
pub(crate) fn judge(status: &Status, wanted: u64) -> Result<(), String> {
    let voters = status.voters.len() as u64;
    if voters < wanted { Err(format!("{voters} of {wanted} nodes vote")) } else { Ok(()) }
}
