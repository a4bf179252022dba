//! All nodes end with the same state.

use store::View;

use crate::history::Value;
use crate::{Report, client};

/// Checks a run.
///
/// # Errors
/// Names the nodes that differ.
pub fn check(report: &Report) -> Result<(), String> {
    let held = |view: &View| -> Vec<(Value, i64)> {
        let registers = 0..client::KEYS;
        registers.map(|key| (client::value(view, key), view.counter(&client::counter(key)))).collect()
    };
    let mut all = report.final_states.iter().map(held);
    let first = all.next();
    match all.position(|other| Some(&other) != first.as_ref()) {
        Some(index) => Err(format!("nodes 1 and {} hold different states", index + 2)),
        None => Ok(()),
    }
}
