//! Distinguishes a hung disk from a slow one. Does no I/O.
//!
//! Rounds are counted instead of time, so that a paused machine does not find its disks hung when it resumes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A disk hangs once this many further rounds have found the same operation unfinished, which takes 15 s.
const ROUNDS_TO_HANG: u32 = 3;

/// It has recovered after this many rounds without a stall. One finished operation proves too little.
const ROUNDS_TO_RECOVER: u32 = 2;

/// Something that waits for a disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wait {
    pub(super) directory: PathBuf,
    pub(super) operation: Operation,
}

/// An unfinished operation. Its number changes when the disk makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Probe(u64),
    RaftSync(u64),
    DeviceWrite(u64),
}

/// What the earlier rounds found.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// For how many rounds each wait has lasted since it was first seen.
    rounds: BTreeMap<Wait, u32>,
    hung: Option<PathBuf>,
    rounds_without_stall: u32,
}

impl Stalls {
    /// Takes the waits of one round.
    pub(super) fn update(&mut self, waits: Vec<Wait>) {
        let earlier = std::mem::take(&mut self.rounds);
        for wait in waits {
            let rounds = earlier.get(&wait).map_or(0, |rounds| rounds + 1);
            self.rounds.insert(wait, rounds);
        }

        let has_stall = self.rounds.values().any(|rounds| *rounds > 0);
        self.rounds_without_stall = if has_stall { 0 } else { self.rounds_without_stall.saturating_add(1) };

        if let Some((wait, _)) = self.rounds.iter().find(|(_, rounds)| **rounds >= ROUNDS_TO_HANG) {
            self.hung = Some(wait.directory.clone());
        } else if self.rounds_without_stall >= ROUNDS_TO_RECOVER {
            self.hung = None;
        }
    }

    /// Returns whether one sync of the Raft log has lasted a whole round. The disk may only be slow, but API clients
    /// have given up by then.
    pub(super) fn blocks_raft(&self) -> bool {
        self.rounds.iter().any(|(wait, rounds)| matches!(wait.operation, Operation::RaftSync(_)) && *rounds > 0)
    }

    /// Returns a directory whose disk hangs.
    pub(super) fn hung(&self) -> Option<&Path> {
        self.hung.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_is_blocked_before_the_disk_counts_as_hung() {
        for (operation, expected) in [(Operation::RaftSync(1), [false, true]), (Operation::Probe(1), [false, false])] {
            let mut stalls = Stalls::default();
            let is_blocked = [(); 2].map(|()| {
                stalls.update(vec![Wait { directory: "/a".into(), operation }]);
                stalls.blocks_raft()
            });

            assert_eq!((is_blocked, stalls.hung()), (expected, None), "{operation:?}");
        }
    }

    #[test]
    fn only_an_operation_that_never_ends_is_a_hang() {
        // One character for each round: the number of the unfinished operation, and whether the disk counts as hung.
        let cases = [
            ("always busy", "12345678", "........"),
            ("syncs of over 10 s", "111222333", "........."),
            ("hangs and recovers", ".11111...", "....HHH.."),
            ("recovers under load", "11112345", "...HH..."),
            ("finishes a write now and then", "111122223333", "...HHHHHHHHH"),
        ];

        for (name, operations, expected) in cases {
            let mut stalls = Stalls::default();
            let mut verdicts = String::new();

            for number in operations.chars().map(|operation| operation.to_digit(10)) {
                let wait = |number: u32| Wait { directory: "/a".into(), operation: Operation::RaftSync(number.into()) };
                stalls.update(Vec::from_iter(number.map(wait)));
                verdicts.push(if stalls.hung().is_some() { 'H' } else { '.' });
            }
            assert_eq!(verdicts, expected, "{name}");
        }
    }
}
