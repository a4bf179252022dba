//! Prefers nodes with more unrequested CPU and memory (upstream's LeastAllocated).
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/resource-bin-packing/>.

use super::{MAX, Score};
use crate::place::{Candidate, Cycle};

/// The least-allocated score.
pub(super) const SCORE: Score = Score { weight: 1, all };

fn all(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    Some(nodes.iter().map(|one| score(cycle, one)).collect())
}

fn score(cycle: &Cycle<'_>, on: &Candidate<'_>) -> i64 {
    let (pod, allocatable, taken) = (&cycle.pod.scoring_requests, &on.node.allocatable, &on.state.scoring_requested);
    let both = [
        (allocatable.milli_cpu, taken.milli_cpu + pod.milli_cpu),
        (allocatable.memory, taken.memory.saturating_add(pod.memory)),
    ];
    let (sum, count) = both
        .into_iter()
        .filter(|(allocatable, _)| *allocatable > 0)
        .fold((0, 0), |(sum, count), (allocatable, taken)| (sum + share(allocatable - taken, allocatable), count + 1));
    if count == 0 { 0 } else { sum / count }
}

/// Returns the free fraction, scaled to `MAX`.
fn share(left: i64, all: i64) -> i64 {
    // The product overflows above 92 PB. Dividing first is precise enough at that size.
    left.max(0).checked_mul(MAX).map_or_else(|| left / (all / MAX).max(1), |product| product / all)
}
