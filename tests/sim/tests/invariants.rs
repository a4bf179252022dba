//! Checks that no seed violates any of the invariants in `sim::invariants`.

use std::path::Path;

use sim::child;
use sim::plan::Scenario;

/// Seeds for the standard scenario: nearly three hours of cluster time.
const STANDARD_SEEDS: u64 = 150;

/// Seeds for each of the other scenarios, which have fewer faults or states.
const SEEDS: u64 = 20;

fn check(scenario: Scenario, seeds: &[u64]) {
    let all = child::run_all(Path::new(env!("CARGO_BIN_EXE_sim")), seeds, scenario);
    println!("{}: {}", scenario.name(), child::cost_summary(&all));
    let bad: Vec<_> = all.iter().filter(|(_, findings)| !findings.violated.is_empty()).collect();
    assert!(bad.is_empty(), "{} of {} seeds: {bad:#?}", bad.len(), all.len());
}

fn check_some(scenario: Scenario) {
    let seeds = sim::seeds(SEEDS);
    check(scenario, &seeds);
}

#[test]
fn invariants_hold_under_all_faults() {
    check(Scenario::Standard, &sim::seeds(STANDARD_SEEDS));
}

#[test]
fn two_members_lose_nothing_unless_voter_disk_is_lost() {
    check_some(Scenario::Pair);
}

#[test]
fn survivor_recovers_prefix_and_old_member_has_no_effect() {
    check_some(Scenario::Recovered);
}

#[test]
fn one_disk_ignoring_syncs_loses_nothing() {
    check_some(Scenario::IgnoredSyncs);
}

#[test]
fn rolled_back_disk_loses_nothing_even_if_all_restart() {
    check_some(Scenario::RolledBack);
}
