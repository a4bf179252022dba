//! Voters are never too few, nor the wrong ones for long, in any world: see `sim::deciders::quorum`.

use std::time::Duration;

use sim::deciders::{Size, quorum};

/// Worlds of four hours each.
const WORLDS: u64 = 100;

#[test]
fn voters_are_never_too_few_and_the_dead_are_replaced() {
    let size = Size { nodes: 1, life: Duration::from_secs(4 * 3600) };
    let decisions: u64 = (1..=WORLDS).map(|seed| decisions(seed, size)).sum();
    assert!(decisions > WORLDS, "too little happened: {decisions} decisions");
}

#[test]
fn the_same_holds_among_5000_members() {
    let decisions = decisions(1, Size { nodes: 5000, life: Duration::from_secs(3600) });
    assert!(decisions > 30, "too little happened: {decisions} decisions");
}

fn decisions(seed: u64, size: Size) -> u64 {
    quorum::run(seed, size).unwrap_or_else(|why| panic!("{why}")).decisions
}
