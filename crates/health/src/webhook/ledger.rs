//! Records which beginnings and ends the webhook has received, in a form that senders can merge in any order.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use health_types::problem::APPLICATION;
use net_cluster::gossip::SECTION_BYTES_MAX;
use node_base::handles::problems::{LedgerEntries, Problem, Severity};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The size of an [`Excerpt`] in bytes, which leaves room for the rest of its gossip section.
const BYTES_MAX: usize = SECTION_BYTES_MAX - 100;

/// Maximum number of ends that a ledger remembers. Its beginnings are bounded by the objects that can have a problem.
const ENDS_MAX: usize = 1000;

/// The bytes of an entry besides its ID: the version and punctuation.
const ENTRY_OVERHEAD: usize = 12;

/// The check in the ID of a degraded workload.
const DEGRADED: &str = "degraded applications";

/// Identifies a problem as `NODE/CHECK/SUBJECT`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ProblemId(String);

impl ProblemId {
    pub(super) fn of(problem: &Problem) -> Self {
        let name = match problem.name.as_str() {
            // An unreachable voter is soon replaced, and it is still the same problem.
            "voters" => "members",
            APPLICATION if problem.state == Severity::Warn => DEGRADED,
            name => name,
        };
        Self(format!("{}/{name}/{}", problem.node, problem.subject))
    }

    /// Returns the node, the check and the subject.
    pub(super) fn parts(&self) -> [&str; 3] {
        let mut parts = self.0.splitn(3, '/');
        std::array::from_fn(|_| parts.next().unwrap_or_default())
    }

    pub(super) fn is_application(&self) -> bool {
        let [_, check, _] = self.parts();
        check == APPLICATION || check == DEGRADED
    }

    fn entry_bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(BYTES_MAX, |json| json.len()) + ENTRY_OVERHEAD
    }
}

/// The version of each problem's last event. It is odd for a beginning and even for an end, and the higher one wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<ProblemId, u32>);

/// The part of a ledger that fits into a gossip section.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Excerpt {
    pub(super) ledger: Ledger,
    /// The entries of workloads. Release 0.4.0 sends and reads them under this name.
    pub(super) applications: Ledger,
    /// The digest of the whole ledger, if this is not all of it.
    pub(super) digest: Option<u64>,
}

impl Ledger {
    pub(super) fn of_entries(entries: LedgerEntries) -> Self {
        Self(entries.into_iter().map(|(id, version)| (ProblemId(id), version)).collect())
    }

    pub(super) fn entries(&self) -> LedgerEntries {
        self.0.iter().map(|(id, version)| (id.0.clone(), *version)).collect()
    }

    /// Returns whether the problem's beginning was sent, and its end was not.
    pub(super) fn is_open(&self, id: &ProblemId) -> bool {
        self.0.get(id).is_some_and(|version| is_beginning(*version))
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &ProblemId> {
        self.0.keys().filter(|id| self.is_open(id))
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(super) fn digest(&self) -> u64 {
        digest(&SHA256, &self.to_json()).as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    /// Returns the newest entries, beginnings first.
    pub(super) fn excerpt(&self) -> Excerpt {
        let mut entries: Vec<_> = self.0.iter().collect();
        entries.sort_by_key(|(_, version)| Reverse((is_beginning(**version), **version)));

        let mut excerpt = Excerpt::default();
        let mut bytes = 0;
        for (id, version) in entries {
            bytes += id.entry_bytes();
            if bytes > BYTES_MAX {
                excerpt.digest = Some(self.digest());
                break;
            }

            let part = if id.is_application() { &mut excerpt.applications } else { &mut excerpt.ledger };
            part.0.insert(id.clone(), *version);
        }
        excerpt
    }

    /// Records that a problem's beginning (`is_open`) or its end was sent.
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

    /// Drops the oldest ends. Every sender drops the same ones.
    fn shrink(&mut self) {
        let mut ends: Vec<u32> = self.0.values().copied().filter(|version| !is_beginning(*version)).collect();
        if ends.len() <= ENDS_MAX {
            return;
        }

        let (_, newest_dropped, _) = ends.select_nth_unstable_by_key(ENDS_MAX, |version| Reverse(*version));
        self.0.retain(|_, version| is_beginning(*version) || *version > *newest_dropped);
    }
}

fn is_beginning(version: u32) -> bool {
    version % 2 == 1
}
