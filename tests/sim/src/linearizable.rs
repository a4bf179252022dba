//! Checks that a register's history is linearizable: some order of its operations explains all results and respects
//! real time.
//!
//! It uses Wing and Gong's search with Lowe's memoization of visited configurations ("Testing for linearizability",
//! 2017). Each register is checked separately, because linearizability is local (Herlihy and Wing, 1990, theorem 1).

use std::collections::{BTreeMap, HashSet};

use crate::history::{Action, Completion, Operation, Value};

/// Configurations visited before a history counts as undecided. Far more than short runs need.
const VISITED_LIMIT: usize = 2_000_000;

/// A register whose history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The register.
    pub key: u32,
    /// Its operations.
    pub operations: Vec<Operation>,
    /// Whether the search gave up instead of finding a violation.
    pub undecided: bool,
}

/// Checks each register.
///
/// # Errors
/// Returns the first [`Violation`].
pub fn check(operations: &[Operation]) -> Result<(), Box<Violation>> {
    let mut registers: BTreeMap<u32, Vec<Operation>> = BTreeMap::new();
    for operation in operations {
        let has_no_effect = matches!(
            (operation.action, operation.completion),
            (_, Completion::Rejected) | (Action::Read(_), Completion::Unknown)
        );
        if !has_no_effect {
            registers.entry(operation.key).or_default().push(*operation);
        }
    }

    for (key, operations) in registers {
        match is_linearizable(&operations) {
            Some(true) => {}
            found => return Err(Box::new(Violation { key, operations, undecided: found.is_none() })),
        }
    }

    Ok(())
}

/// The operations that have taken effect, and the resulting register value.
type Configuration = (Vec<u64>, Value);

/// Returns whether some order explains the results, or `None` if the search gave up.
fn is_linearizable(operations: &[Operation]) -> Option<bool> {
    let mut visited: HashSet<Configuration> = HashSet::new();
    let mut stack: Vec<Configuration> = vec![(vec![0; operations.len().div_ceil(64)], 0)];
    while let Some((done, value)) = stack.pop() {
        if completed_are_done(operations, &done) {
            return Some(true);
        }

        for (index, next_value) in candidates(operations, &done, value) {
            let mut next = done.clone();
            next[index / 64] |= 1 << (index % 64);
            let next = (next, next_value);
            if visited.insert(next.clone()) {
                stack.push(next);
            }
        }

        if visited.len() > VISITED_LIMIT {
            return None;
        }
    }

    Some(false)
}

fn is_done(done: &[u64], index: usize) -> bool {
    done[index / 64] >> (index % 64) & 1 == 1
}

fn completed_are_done(operations: &[Operation], done: &[u64]) -> bool {
    let completed = |operation: &Operation| matches!(operation.completion, Completion::Completed(_));
    operations.iter().enumerate().all(|(index, operation)| is_done(done, index) || !completed(operation))
}

/// Returns the operations that may take effect next: those called before any remaining one completed.
fn candidates(operations: &[Operation], done: &[u64], value: Value) -> Vec<(usize, Value)> {
    let remaining = || operations.iter().enumerate().filter(|(index, _)| !is_done(done, *index));
    let horizon = remaining().filter_map(|(_, operation)| match operation.completion {
        Completion::Completed(moment) => Some(moment),
        Completion::Rejected | Completion::Unknown => None,
    });
    let horizon = horizon.min().unwrap_or(u64::MAX);

    let mut found = Vec::new();
    for (index, operation) in remaining().take_while(|(_, operation)| operation.called_at < horizon) {
        match operation.action {
            Action::Write(written) => found.push((index, written)),
            // A matching read changes nothing, so it can always go first.
            Action::Read(seen) if seen == value => return vec![(index, value)],
            Action::Read(_) => {}
        }
    }

    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(action: Action, called: u64, completed: Option<u64>) -> Operation {
        Operation {
            key: 0,
            action,
            called_at: called,
            completion: completed.map_or(Completion::Unknown, Completion::Completed),
        }
    }

    fn assert_linearizable(operations: &[Operation], expect: bool) {
        assert_eq!(check(operations).is_ok(), expect, "{operations:?}");
    }

    #[test]
    fn distinguishes_linearizable_histories() {
        use Action::{Read, Write};
        // A read concurrent with a write may see either value.
        assert_linearizable(&[operation(Write(1), 1, Some(4)), operation(Read(0), 2, Some(3))], true);
        assert_linearizable(&[operation(Write(1), 1, Some(4)), operation(Read(1), 2, Some(3))], true);
        // After the write has completed, only the new value.
        assert_linearizable(&[operation(Write(1), 1, Some(2)), operation(Read(0), 3, Some(4))], false);
        // A later read must not see the older value again.
        let back = [operation(Write(1), 1, Some(9)), operation(Read(1), 2, Some(3)), operation(Read(0), 4, Some(5))];
        assert_linearizable(&back, false);
        // A write with an unknown outcome may take effect late, or never.
        let late = [operation(Write(1), 1, None), operation(Read(0), 2, Some(3)), operation(Read(1), 4, Some(5))];
        assert_linearizable(&late, true);
        assert_linearizable(&[operation(Write(1), 1, None), operation(Read(0), 2, Some(3))], true);
        // A value that was never written.
        assert_linearizable(&[operation(Read(7), 1, Some(2))], false);
    }
}
