//! Scores nodes by the pod's preferred node affinity.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#node-affinity-weight>.

use super::{Score, scale_to_max};
use crate::place::{Candidate, Cycle};

/// The NodeAffinity score.
pub(super) const SCORE: Score = Score { weight: 2, score_nodes };

fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    let preferred = &cycle.pod.preferred_nodes;
    if preferred.is_empty() {
        return None;
    }

    let sum = |candidate: &Candidate<'_>| -> i64 {
        preferred
            .iter()
            .filter(|preferred| preferred.term.matches(candidate.node))
            .map(|preferred| preferred.weight)
            .sum()
    };
    Some(scale_to_max(nodes.iter().map(sum)))
}
