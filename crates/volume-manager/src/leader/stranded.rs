//! Decides when volumes stop waiting for a node that responds, but cannot run their pods.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use volume_core::Cluster;

/// How long the volumes wait. That outlasts a restart of containerd. A longer wait gains nothing, because a move loses no
/// writes.
const WAIT: Duration = Duration::from_secs(30);

/// Since when each volume has been waiting for its node, as far as this leader knows.
#[derive(Default)]
pub(super) struct Waits(BTreeMap<String, Instant>);

impl Waits {
    /// Marks the volumes that have waited long enough.
    pub(super) fn mark_stranded(&mut self, cluster: &mut Cluster) {
        let now = Instant::now();
        let waiting = cluster.volumes.keys().filter(|name| cluster.is_waiting_for_node(name));
        self.0 = waiting.map(|name| (name.clone(), self.0.get(name).copied().unwrap_or(now))).collect();

        for (name, volume) in &mut cluster.volumes {
            volume.is_stranded = self.0.get(name).is_some_and(|since| now - *since >= WAIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use volume_core::{Node, Pod, Volume};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn volume_is_stranded_only_after_an_unbroken_wait() {
        // One character for each 10 s: the node is fit, not ready, ejected, down or shutting down. Or the
        // pod is pending, perhaps on a cordoned node.
        for (states, expected) in [
            ("nnnnn.", "...SS."),
            ("nnee", "...S"),
            ("nn.nnn", "......"),
            ("nndnnn", "......"),
            ("sssss", "....."),
            ("pppp", "...S"),
            ("cccc", "...."),
        ] {
            let mut waits = Waits::default();
            let mut marks = String::new();

            for state in states.chars() {
                let node = Node {
                    name: "a".into(),
                    is_not_ready: "nds".contains(state),
                    is_ejected: state == 'e',
                    is_shutting_down: state == 's',
                    is_cordoned: state == 'c',
                    down_for: (state == 'd').then_some(1),
                    ..Node::default()
                };
                let pod = Pod { node: (!"pc".contains(state)).then(|| "a".into()), ..Pod::default() };
                let volumes = [("v".into(), Volume { node: "a".into(), pods: vec![pod], ..Volume::default() })].into();
                let mut cluster = Cluster { nodes: vec![node], volumes, ..Cluster::default() };

                waits.mark_stranded(&mut cluster);
                marks.push(if cluster.volumes["v"].is_stranded { 'S' } else { '.' });
                tokio::time::advance(Duration::from_secs(10)).await;
            }
            assert_eq!(marks, expected, "{states}");
        }
    }
}
