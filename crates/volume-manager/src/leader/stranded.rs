//! Decides when volumes stop waiting for a node that responds, but cannot run pods.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use volume_core::Cluster;

/// How long the volumes wait. That outlasts a restart of containerd. A longer wait gains nothing, because a move loses no
/// writes.
const WAIT: Duration = Duration::from_secs(30);

/// Since when each unfit node has been so, as far as this leader knows.
#[derive(Default)]
pub(super) struct UnfitNodes(BTreeMap<String, Instant>);

impl UnfitNodes {
    /// Marks the volumes that have waited long enough.
    pub(super) fn mark_stranded(&mut self, cluster: &mut Cluster) {
        let now = Instant::now();
        let unfit = cluster.nodes.iter().filter(|node| node.is_unfit());
        self.0 = unfit.map(|node| (node.name.clone(), self.0.get(&node.name).copied().unwrap_or(now))).collect();

        for volume in cluster.volumes.values_mut() {
            volume.is_stranded = self.0.get(&volume.node).is_some_and(|since| now - *since >= WAIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use volume_core::{Node, Volume};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn volume_is_stranded_only_after_an_unbroken_wait() {
        // One character for each 10 s: the node is fit, not ready, ejected, down or shutting down.
        for (states, expected) in
            [("nnnnn.", "...SS."), ("nnee", "...S"), ("nn.nnn", "......"), ("nndnnn", "......"), ("sssss", ".....")]
        {
            let mut unfit = UnfitNodes::default();
            let mut marks = String::new();

            for state in states.chars() {
                let node = Node {
                    name: "a".into(),
                    is_not_ready: "nds".contains(state),
                    is_ejected: state == 'e',
                    is_shutting_down: state == 's',
                    down_for: (state == 'd').then_some(1),
                    ..Node::default()
                };
                let volumes = [("v".into(), Volume { node: "a".into(), ..Volume::default() })].into();
                let mut cluster = Cluster { nodes: vec![node], volumes, ..Cluster::default() };

                unfit.mark_stranded(&mut cluster);
                marks.push(if cluster.volumes["v"].is_stranded { 'S' } else { '.' });
                tokio::time::advance(Duration::from_secs(10)).await;
            }
            assert_eq!(marks, expected, "{states}");
        }
    }
}
