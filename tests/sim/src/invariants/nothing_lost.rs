//! Watchers see every acknowledged write, and none that was reported as not applied.

use std::collections::BTreeSet;

use crate::Report;
use crate::history::{Action, Completion, Value};

/// Checks a run.
///
/// # Errors
/// Names the missing or unexpected write.
pub fn check(report: &Report) -> Result<(), String> {
    let watched: BTreeSet<Value> = report.watchers.iter().flatten().map(|change| change.value).collect();
    for operation in &report.operations {
        match (operation.action, operation.completion) {
            (Action::Write(value), Completion::Completed(_)) if !watched.contains(&value) => {
                return Err(format!("acknowledged write {value:#x} of register {} is lost", operation.key));
            }
            (Action::Write(value), Completion::Rejected) if watched.contains(&value) => {
                return Err(format!("write {value:#x} of register {} was rejected but applied", operation.key));
            }
            _ => {}
        }
    }
    Ok(())
}
