//! The result of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use store::View;

use crate::history::Operation;
use crate::recovery::PreRecovery;
use crate::watcher::Change;

/// The result of a run, against which the invariants are checked.
#[derive(Debug)]
pub struct Report {
    /// The seed, to be printed with every violation.
    pub seed: u64,
    /// The clients' operations.
    pub operations: Vec<Operation>,
    /// Violations observed during the run, as invariant and message.
    pub observed: Vec<(&'static str, String)>,
    /// A hash of everything that happened, in order.
    pub trace: u64,
    /// Number of faults of each kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// The changes seen by the watcher of each node on which Raft did not stop.
    pub watchers: Vec<Vec<Change>>,
    /// Each node's final state.
    pub final_states: Vec<View>,
    /// The history before the recovery, if there was one.
    pub pre_recovery: Option<PreRecovery>,
    /// Elapsed virtual time.
    pub simulated: Duration,
    /// Elapsed real time.
    pub real: Duration,
}
