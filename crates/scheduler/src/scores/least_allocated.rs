//! Prefers nodes with more unrequested CPU and memory (upstream's LeastAllocated).
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/resource-bin-packing/>.

use super::{MAX, Score};
use crate::place::{Candidate, Cycle};

/// The least-allocated score.
pub(super) const SCORE: Score = Score { weight: 1, score_nodes };

fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    Some(nodes.iter().map(|candidate| score(cycle, candidate)).collect())
}

fn score(cycle: &Cycle<'_>, on: &Candidate<'_>) -> i64 {
    let requests = &cycle.pod.scoring_requests;
    let allocatable = &on.node.allocatable;
    let taken = &on.state.scoring_requested;

    let cpu = free_share(taken.milli_cpu.saturating_add(requests.milli_cpu), allocatable.milli_cpu);
    let memory = free_share(taken.memory.saturating_add(requests.memory), allocatable.memory);
    match (cpu, memory) {
        (Some(cpu), Some(memory)) => (cpu + memory) / 2,
        _ => cpu.or(memory).unwrap_or_default(),
    }
}

/// Returns the free fraction, scaled to `MAX`, or `None` if the node has none of the resource.
fn free_share(taken: i64, allocatable: i64) -> Option<i64> {
    if allocatable <= 0 {
        return None;
    }

    let free = (allocatable - taken).max(0);
    match free.checked_mul(MAX) {
        Some(product) => Some(product / allocatable),
        // The product overflows above 92 PB. Dividing first is precise enough at that size.
        None => Some(free / (allocatable / MAX).max(1)),
    }
}
