//! Prefers nodes that already have the pod's images, weighted by image size.
//! Spec: `ImageLocality` in <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use super::{MAX, Score};
use crate::place::{Candidate, Cycle};

/// The ImageLocality score.
pub(super) const SCORE: Score = Score { weight: 1, score_nodes };

/// Images smaller than this are pulled too quickly to matter.
const SMALL: i64 = 23 << 20;

/// The size per container above which the score stops growing.
const LARGE: i64 = 1000 << 20;

/// Scores each node by the total size of the pod's images on it. Returns `None` if no node has any of them.
fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    let images = &cycle.pod.images;
    if images.iter().all(|name| cycle.snapshot.nodes_with_image(name) == 0) {
        return None;
    }

    let size_max = LARGE * i64::try_from(images.len()).unwrap_or(1);
    let score = |candidate: &Candidate<'_>| {
        let sum: i64 = images.iter().map(|name| weighted_size(cycle, candidate, name)).sum();
        MAX * (sum.clamp(SMALL, size_max) - SMALL) / (size_max - SMALL)
    };
    Some(nodes.iter().map(score).collect())
}

/// An image on few nodes counts less, so that pods do not all follow the first one.
fn weighted_size(cycle: &Cycle<'_>, on: &Candidate<'_>, name: &str) -> i64 {
    let spread = cycle.snapshot.nodes_with_image(name) as f64 / cycle.snapshot.len() as f64;
    on.node.image(name).map_or(0, |bytes| (bytes as f64 * spread) as i64)
}
