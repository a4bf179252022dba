//! Checks that the voter set is never too small, and never wrong for long, in the quorum model.

use std::time::Duration;

use sim::reconcilers::{Size, quorum};

/// Number of simulations, of four hours each.
const WORLDS: u64 = 100;

#[test]
fn keeps_enough_voters_and_replaces_dead_ones() {
    let size = Size { nodes: 1, duration: Duration::from_secs(4 * 3600) };
    let seeds = sim::seeds(WORLDS);

    let decisions: u64 = seeds.iter().map(|&seed| decisions(seed, size)).sum();
    assert!(decisions > seeds.len() as u64, "too few decisions to be meaningful: {decisions}");
}

#[test]
fn holds_with_5000_members() {
    let decisions = decisions(1, Size { nodes: 5000, duration: Duration::from_secs(3600) });
    assert!(decisions > 30, "too few decisions to be meaningful: {decisions}");
}

fn decisions(seed: u64, size: Size) -> u64 {
    quorum::run(seed, size).unwrap_or_else(|why| panic!("{why}")).decisions
}
