//! Prefers nodes whose CPU and memory would be equally utilized.
//! Spec: `NodeResourcesBalancedAllocation` in
//! <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use super::{MAX, Score};
use crate::amounts::Amounts;
use crate::place::{Candidate, Cycle};

/// The balanced allocation score.
pub(super) const SCORE: Score = Score { weight: 1, score_nodes };

fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    let requests = &cycle.pod.requests;
    if requests.milli_cpu == 0 && requests.memory == 0 {
        return None;
    }

    Some(nodes.iter().map(|candidate| score(requests, candidate)).collect())
}

/// Returns `MAX` if the pod would leave equal shares of the node's CPU and memory requested, and less as they diverge.
fn score(requests: &Amounts, on: &Candidate<'_>) -> i64 {
    let allocatable = &on.node.allocatable;
    let taken = &on.state.requested;
    let Some(cpu) = share(taken.milli_cpu.saturating_add(requests.milli_cpu), allocatable.milli_cpu) else {
        return MAX;
    };
    let Some(memory) = share(taken.memory.saturating_add(requests.memory), allocatable.memory) else { return MAX };

    let standard_deviation = (cpu - memory).abs() / 2.0;
    (MAX as f64 * (1.0 - standard_deviation)) as i64
}

fn share(taken: i64, allocatable: i64) -> Option<f64> {
    (allocatable > 0).then(|| (taken as f64 / allocatable as f64).min(1.0))
}
