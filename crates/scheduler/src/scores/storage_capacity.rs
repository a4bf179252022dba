//! Prefers nodes on which the pod's unbound claims leave the largest share of storage free.
//! Spec: `VolumeBinding` in <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use super::{MAX, Score};
use crate::place::{Candidate, Cycle};
use crate::storage::ClassUsage;

/// The VolumeBinding score.
pub(super) const SCORE: Score = Score { weight: 1, score_nodes };

/// Scores each node by the mean of its storage classes. Returns `None` if the pod has no claim to bind.
fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    if !cycle.storage.has_unbound() {
        return None;
    }

    Some(nodes.iter().map(|candidate| mean_score(&cycle.storage.usage_on(candidate.node))).collect())
}

fn mean_score(classes: &[ClassUsage]) -> i64 {
    if classes.is_empty() {
        return 0;
    }

    let total: i64 = classes.iter().map(free_percent).sum();
    (total as f64 / classes.len() as f64).round() as i64
}

fn free_percent(usage: &ClassUsage) -> i64 {
    if usage.capacity <= 0 || usage.requested > usage.capacity {
        return 0;
    }

    let used = i128::from(usage.requested.max(0)) * i128::from(MAX) / i128::from(usage.capacity);
    MAX - used as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_is_the_mean_free_share_of_the_classes() {
        let usage = |requested: i64, capacity: i64| ClassUsage { requested, capacity };
        let cases = [
            (vec![], 0),
            (vec![usage(0, 100)], 100),
            (vec![usage(30, 100)], 70),
            (vec![usage(1, 3)], 67),
            (vec![usage(100, 100)], 0),
            (vec![usage(101, 100)], 0),
            (vec![usage(0, 0)], 0),
            (vec![usage(i64::MAX / 2 + 1, i64::MAX)], 50),
            (vec![usage(30, 100), usage(45, 100)], 63),
            (vec![usage(0, 100), usage(101, 100)], 50),
        ];

        for (classes, expected) in cases {
            assert_eq!(mean_score(&classes), expected, "{classes:?}");
        }
    }
}
