//! No endpoint is withdrawn that can be reached, and none used that cannot, in any world: see `sim::deciders::withdrawal`.

use std::time::Duration;

use sim::deciders::{Size, withdrawal};

/// Worlds of an hour each.
const WORLDS: u64 = 50;

#[test]
fn the_dead_are_not_used_the_reachable_are_and_a_cut_off_node_changes_nothing() {
    let size = |seed| Size { nodes: 2 + seed % 8, life: Duration::from_secs(3600) };
    let decisions: u64 = (1..=WORLDS).map(|seed| decisions(seed, size(seed))).sum();
    assert!(decisions > WORLDS, "too little happened: {decisions} decisions");
}

#[test]
fn the_same_holds_among_5000_nodes() {
    let decisions = decisions(1, Size { nodes: 5000, life: Duration::from_secs(300) });
    assert!(decisions > 1000, "too little happened: {decisions} decisions");
}

fn decisions(seed: u64, size: Size) -> u64 {
    withdrawal::run(seed, size).unwrap_or_else(|why| panic!("{why}")).decisions
}
