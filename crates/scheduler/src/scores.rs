//! Score plugins, which rank the feasible nodes.
//! Spec: <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use crate::place::{Candidate, Cycle};

mod affinity;
mod balance;
mod images;
mod least_allocated;
mod node_affinity;
mod spreading;
mod storage_capacity;
mod taints;

/// The maximum score of one plugin.
const MAX: i64 = 100;

/// A score plugin.
pub(crate) struct Score {
    /// The plugin's weight in the total.
    weight: i64,
    /// Returns a score from 0 to [`MAX`] for each node, in order, or `None` if the plugin does not apply.
    score_nodes: fn(&Cycle<'_>, &[Candidate<'_>]) -> Option<Vec<i64>>,
}

/// All score plugins, with upstream's weights.
const SCORES: &[Score] = &[
    taints::SCORE,
    node_affinity::SCORE,
    least_allocated::SCORE,
    storage_capacity::SCORE,
    spreading::SCORE,
    affinity::SCORE,
    balance::SCORE,
    images::SCORE,
];

/// Returns each node's weighted total.
pub(crate) fn totals(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Vec<i64> {
    let mut totals = vec![0; nodes.len()];
    for plugin in SCORES {
        let Some(scores) = (plugin.score_nodes)(cycle, nodes) else { continue };
        for (total, score) in totals.iter_mut().zip(scores) {
            *total += plugin.weight * score;
        }
    }
    totals
}

/// Scales the scores so that the largest is [`MAX`].
fn scale_to_max(scores: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut scores: Vec<i64> = scores.collect();
    let largest = scores.iter().copied().max().unwrap_or_default();
    if largest > 0 {
        scores.iter_mut().for_each(|score| *score = MAX * *score / largest);
    }
    scores
}
