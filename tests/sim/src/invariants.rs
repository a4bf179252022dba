//! The simulation's invariants, one per file.
//!
//! Six are checked against the [`Report`] after a run. The others are checked during the run: `one_leader_a_term`,
//! `voters_stay`, `survival`, `quorum_reforms`, and for a recovery `recovers` and `disturbs_nobody`.

pub(crate) mod disturbs_nobody;
pub mod linearizable;
pub mod nothing_lost;
pub mod nothing_twice;
pub(crate) mod one_leader_a_term;
pub(crate) mod quorum_reforms;
pub mod recovered_a_prefix;
pub(crate) mod recovers;
pub mod replicas_agree;
pub(crate) mod survival;
pub(crate) mod voters_stay;
pub mod watchers_agree;

use crate::Report;

/// An invariant that is checked after a run: its name and its check.
pub type Invariant = (&'static str, fn(&Report) -> Result<(), String>);

const FINAL_CHECKS: [Invariant; 6] = [
    ("recovered_a_prefix", recovered_a_prefix::check),
    ("nothing_lost", nothing_lost::check),
    ("nothing_twice", nothing_twice::check),
    ("watchers_agree", watchers_agree::check),
    ("replicas_agree", replicas_agree::check),
    ("linearizable", linearizable::check),
];

/// Returns the name and message of each violated invariant.
#[must_use]
pub fn violated(report: &Report) -> Vec<(&'static str, String)> {
    let timed_out = report.observed.iter().any(|(name, _)| *name == "quorum_reforms");
    // A cluster that did not converge has not delivered all watch events, so only the clients' results can be checked.
    let checks = FINAL_CHECKS.iter().filter(|(name, _)| !timed_out || *name == "linearizable");
    let found = checks.filter_map(|(name, check)| check(report).err().map(|message| (*name, message)));
    found.chain(report.observed.iter().cloned()).collect()
}
