//! Checks that reachable endpoints are used and unreachable ones are withdrawn, in the withdrawal model.

use std::time::Duration;

use sim::reconcilers::{Size, withdrawal};

/// Number of simulations, of one hour each.
const WORLDS: u64 = 50;

#[test]
fn withdraws_only_dead_peers_and_freezes_when_isolated() {
    let size = |seed| Size { nodes: 2 + seed % 8, duration: Duration::from_secs(3600) };
    let seeds = sim::seeds(WORLDS);

    let decisions: u64 = seeds.iter().map(|&seed| decisions(seed, size(seed))).sum();
    assert!(decisions > seeds.len() as u64, "too few decisions to be meaningful: {decisions}");
}

#[test]
fn holds_with_5000_nodes() {
    let decisions = decisions(1, Size { nodes: 5000, duration: Duration::from_secs(300) });
    assert!(decisions > 1000, "too few decisions to be meaningful: {decisions}");
}

fn decisions(seed: u64, size: Size) -> u64 {
    withdrawal::run(seed, size).unwrap_or_else(|why| panic!("{why}")).decisions
}
