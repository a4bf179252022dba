//! Prefers nodes with fewer untolerated `PreferNoSchedule` taints.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.

use super::{MAX, Score, scale_to_max};
use crate::place::{Candidate, Cycle};

/// The TaintToleration score.
pub(super) const SCORE: Score = Score { weight: 3, score_nodes };

fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    let untolerated = |candidate: &Candidate<'_>| {
        let taints = candidate.node.taints.iter();
        taints.filter(|taint| taint.effect == "PreferNoSchedule" && !cycle.pod.tolerates(taint)).count()
    };
    let counts: Vec<i64> =
        nodes.iter().map(|candidate| i64::try_from(untolerated(candidate)).unwrap_or(i64::MAX)).collect();
    if counts.iter().all(|count| *count == 0) {
        return None;
    }

    Some(scale_to_max(counts.into_iter()).into_iter().map(|score| MAX - score).collect())
}
