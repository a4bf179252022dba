//! Records which beginnings and ends the webhook has received, in a form that senders can merge in any order.

use std::collections::BTreeMap;

use net_cluster::gossip::SECTION_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::handles::problems::{Problem, Severity};

/// The size of a ledger in bytes, which leaves room for the rest of its gossip section.
const BYTES_MAX: usize = SECTION_BYTES_MAX - 100;

/// The bytes of an entry besides its ID: the version and punctuation.
const ENTRY_OVERHEAD: usize = 12;

/// Identifies a problem as `NODE/CHECK/SUBJECT`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProblemId(String);

impl ProblemId {
    pub(super) fn of(problem: &Problem) -> Self {
        // An unreachable voter is soon replaced, and it is still the same problem.
        let name = if problem.name == "voters" { "members" } else { &problem.name };
        Self(format!("{}/{name}/{}", problem.node, problem.subject))
    }

    /// Returns the node, the check and the subject.
    pub(super) fn parts(&self) -> [&str; 3] {
        let mut parts = self.0.splitn(3, '/');
        std::array::from_fn(|_| parts.next().unwrap_or_default())
    }

    fn entry_bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(BYTES_MAX, |json| json.len()) + ENTRY_OVERHEAD
    }
}

/// The version of each problem's last event. It is odd for a beginning and even for an end, and the higher one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<ProblemId, u32>);

impl Ledger {
    /// Returns whether the problem's beginning was sent, and its end was not.
    pub(super) fn is_open(&self, id: &ProblemId) -> bool {
        self.0.get(id).is_some_and(|version| is_beginning(*version))
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &ProblemId> {
        self.0.keys().filter(|id| self.is_open(id))
    }

    /// Returns whether another problem can begin. Warnings leave a quarter of the space to failures.
    pub(super) fn has_room(&self, id: &ProblemId, severity: Severity) -> bool {
        let limit = if severity == Severity::Fail { BYTES_MAX } else { BYTES_MAX / 4 * 3 };
        self.open().chain([id]).map(ProblemId::entry_bytes).sum::<usize>() <= limit
    }

    pub(super) fn record(&mut self, id: &ProblemId, is_open: bool) {
        // Versions grow across all problems, so they also show which entry is the oldest.
        let mut version = self.0.values().max().map_or(1, |highest| highest.saturating_add(1));
        if is_beginning(version) != is_open {
            version = version.saturating_add(1);
        }

        self.0.insert(id.clone(), version);
        self.shrink();
    }

    pub(super) fn merge(&mut self, others: &[Self]) {
        for (id, version) in others.iter().flat_map(|other| &other.0) {
            let merged = self.0.entry(id.clone()).or_default();
            *merged = (*merged).max(*version);
        }
        self.shrink();
    }

    /// Drops the oldest ends until the ledger fits. Every sender drops the same ones.
    fn shrink(&mut self) {
        let mut bytes: usize = self.0.keys().map(ProblemId::entry_bytes).sum();

        while bytes > BYTES_MAX {
            let oldest = self.0.iter().min_by_key(|(_, version)| (is_beginning(**version), **version));
            let Some(id) = oldest.map(|(id, _)| id.clone()) else { return };

            bytes -= id.entry_bytes();
            self.0.remove(&id);
        }
    }
}

fn is_beginning(version: u32) -> bool {
    version % 2 == 1
}
