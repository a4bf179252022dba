//! Reads and writes are linearizable: see [`crate::linearizable`].

use crate::Report;
use crate::recovery::PreRecovery;

/// Checks a run.
///
/// # Errors
/// Names the register whose history is not linearizable.
pub fn check(report: &Report) -> Result<(), String> {
    let beginning = report.pre_recovery.iter().flat_map(PreRecovery::as_operations);
    let operations: Vec<_> = beginning.chain(report.operations.iter().copied()).collect();
    let earlier = report.pre_recovery.as_ref().map_or(Ok(()), |before| crate::linearizable::check(&before.operations));
    earlier.and_then(|()| crate::linearizable::check(&operations)).map_err(|violation| {
        format!("the history of register {} is not linearizable: {:?}", violation.key, violation.operations)
    })
}
