//! No write is applied twice: no value appears twice, and each register's counter matches its number of changes.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Report, client};

/// Checks a run.
///
/// # Errors
/// Names what was applied twice.
pub fn check(report: &Report) -> Result<(), String> {
    let Some(changes) = report.watchers.first() else { return Ok(()) };
    let Some(last) = report.final_states.first() else { return Ok(()) };

    let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
    let mut values = BTreeSet::new();
    for change in changes {
        if !values.insert(change.value) {
            return Err(format!("{:#x} was written twice", change.value));
        }
        *counts.entry(&change.key).or_default() += 1;
    }

    for register in 0..client::KEYS {
        let key = client::key(register);
        let initial_count = report.pre_recovery.as_ref().map_or(0, |before| before.register(register).1);
        let watched = initial_count + counts.get(&*key).copied().unwrap_or(0);
        let counted = last.counter(&client::counter(register));
        if watched != counted {
            return Err(format!("{key}: {watched} changes were watched, {counted} counted"));
        }
    }

    Ok(())
}
