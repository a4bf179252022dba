//! All watchers see the same events with increasing revisions, and those lead to every node's final state.

use std::collections::BTreeMap;

use crate::history::Value;
use crate::{Report, client};

/// Checks a run.
///
/// # Errors
/// Describes the first difference.
pub fn check(report: &Report) -> Result<(), String> {
    let Some(first) = report.watchers.first() else { return Ok(()) };
    if let Some(pair) = first.windows(2).find(|pair| pair[0].revision >= pair[1].revision) {
        return Err(format!("revisions do not increase: {pair:?}"));
    }

    if let Some(other) = report.watchers.iter().find(|other| *other != first) {
        let index = first.iter().zip(other).take_while(|(a, b)| a == b).count();
        return Err(format!("watchers differ from change {index} on: {:?}, {:?}", first.get(index), other.get(index)));
    }

    let initial_value = |register| report.pre_recovery.as_ref().map_or(0, |before| before.register(register).0);
    let folded: BTreeMap<&str, Value> = first.iter().map(|change| (&*change.key, change.value)).collect();
    for (node, view) in report.final_states.iter().enumerate() {
        for register in 0..client::KEYS {
            let watched = folded.get(&*client::key(register)).copied().unwrap_or(initial_value(register));
            let held = client::value(view, register);
            if watched != held {
                return Err(format!(
                    "node {}: register {register} holds {held:#x}, but watchers saw {watched:#x}",
                    node + 1
                ));
            }
        }
    }

    Ok(())
}
