//! The cluster keeps serving, and fails over in time, under each lasting condition of `sim::liveness`.

use std::path::Path;

use sim::child;
use sim::liveness::Condition;
use sim::plan::Scenario;

/// Odd seeds create the cluster under the condition, and even ones impose it on a running cluster. Six seeds make each
/// of three nodes the odd one out in both ways.
const SEEDS: u64 = 6;

#[test]
fn makes_progress_under_every_lasting_condition() {
    let seeds = sim::seeds(SEEDS);
    let mut violations = Vec::new();
    for condition in Condition::ALL {
        let binary = Path::new(env!("CARGO_BIN_EXE_sim"));
        let runs = child::run_all(binary, &seeds, Scenario::Lasting(condition));
        let failed = runs.into_iter().filter(|(_, findings)| !findings.violated.is_empty());
        violations.extend(failed.map(|(seed, findings)| (condition, seed, findings.violated)));
    }
    assert!(violations.is_empty(), "{violations:#?}");
}
