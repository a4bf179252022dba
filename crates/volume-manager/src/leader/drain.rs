//! Makes a drain wait until the node's volumes have moved (ADR 153).
//!
//! Every drain tool waits for the evicted pods to disappear, and then reboots the machine. The last changes can only be
//! sent after the pods have stopped, so a finalizer keeps the stopped pods until the move is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::kinds::pod::POD;
use api::meta;
use api_json::json;
use api_views::Pod;
use apiserver::client::PatchType;
use apiserver::{ApiError, Client, VOLUME_MOVE_FINALIZER as FINALIZER, object};
use http::StatusCode;
use memchr::memmem;
use store::View;
use tokio::time::Instant;
use volume_core::{Cluster, Phase};

use crate::inventory::Inventory;

/// How long the leader leaves the eviction to the drain, which retries within 5 s. If the leader evicted first, the retry
/// could evict the replacement, because a StatefulSet gives it the same name.
const CLIENT_TURN: Duration = Duration::from_secs(7);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PodName {
    namespace: String,
    name: String,
}

/// The drains that are in progress.
#[derive(Default)]
pub(super) struct Drains {
    /// Since when each pod has had the finalizer. `None` until this term has searched for those of an earlier leader.
    kept: Option<BTreeMap<PodName, Instant>>,
    /// The volumes for which a drain has started a move since their node was last cordoned.
    attempted: BTreeSet<String>,
}

impl Drains {
    /// Adds and removes finalizers. It must precede the hold of a volume, which lets evictions pass.
    pub(super) async fn sync(&mut self, inventory: &Inventory<'_>, client: &Client) -> Result<(), ApiError> {
        self.forget_ended(&inventory.cluster);

        let kept = self.kept.get_or_insert_with(|| find_kept(&inventory.view));
        let leaving: Vec<&String> =
            inventory.volumes.keys().filter(|name| is_leaving(&inventory.cluster, name)).collect();

        let mut needed = Vec::new();
        for pod in leaving.into_iter().flat_map(|volume| inventory.all_pods(volume)) {
            let metadata = pod.metadata();
            let name = PodName { namespace: metadata.namespace().to_owned(), name: metadata.name().to_owned() };

            // The API server rejects a new finalizer on a pod that is already terminating.
            if !pod.spec().node_name().is_empty() && metadata.deletion_timestamp().is_empty() {
                kept.entry(name.clone()).or_insert_with(Instant::now);
                if !has_finalizer(&pod) {
                    patch(client, &name, json!({ "uid": metadata.uid(), "finalizers": [FINALIZER] })).await?;
                }
            }
            needed.push(name);
        }

        let released: Vec<PodName> = kept.keys().filter(|name| !needed.contains(name)).cloned().collect();
        for name in released {
            patch(client, &name, json!({ "$deleteFromPrimitiveList/finalizers": [FINALIZER] })).await?;
            kept.remove(&name);
        }
        Ok(())
    }

    /// Notes that a drain has started to move a volume.
    pub(super) fn on_start(&mut self, volume: &str) {
        self.attempted.insert(volume.to_owned());
    }

    /// Returns whether the current drain has tried to move a volume. If not, a failed move belongs to something earlier.
    pub(super) fn has_attempted(&self, volume: &str) -> bool {
        self.attempted.contains(volume)
    }

    fn forget_ended(&mut self, cluster: &Cluster) {
        self.attempted.retain(|name| {
            let node = cluster.volumes.get(name).and_then(|volume| cluster.node(&volume.node));
            node.is_some_and(|node| node.is_cordoned)
        });
    }

    /// Returns whether the leader should not yet evict a volume's pods, because a drain is about to.
    pub(super) fn awaits_client(&self, cluster: &Cluster, volume: &str) -> bool {
        let record = &cluster.records[volume];
        let is_drain = record.operation.as_ref().is_some_and(|operation| operation.is_drain);
        let mut pods = cluster.volumes.get(volume).into_iter().flat_map(|volume| &volume.pods);

        is_drain
            && pods.any(|pod| {
                let name = PodName { namespace: record.namespace.clone(), name: pod.name.clone() };
                let since = self.kept.as_ref().and_then(|kept| kept.get(&name));
                since.is_some_and(|since| since.elapsed() < CLIENT_TURN)
            })
    }
}

/// Returns whether a volume is in the last part of a move away from a cordoned node, and still needs that node.
fn is_leaving(cluster: &Cluster, volume: &str) -> bool {
    let Some(operation) = cluster.records.get(volume).and_then(|record| record.operation.as_ref()) else {
        return false;
    };

    let is_move = operation.origin.is_none();
    let is_cordoned = cluster.node(&operation.from).is_some_and(|node| node.is_cordoned);
    is_move && is_cordoned && matches!(operation.phase, Phase::Stopping | Phase::Installing)
}

/// Returns whether a pod would be gone without the finalizer. The move must not wait for such a pod.
pub(crate) fn is_only_kept(pod: &Pod) -> bool {
    pod.metadata().deletion_grace_period_seconds_opt() == Some(0) && has_finalizer(pod)
}

fn has_finalizer(pod: &Pod) -> bool {
    meta::finalizers(pod.as_value()).any(|finalizer| finalizer == FINALIZER)
}

fn find_kept(view: &View) -> BTreeMap<PodName, Instant> {
    let prefix = object::prefix(&POD, "");
    let mentions = |part: &[u8]| memmem::find(part, FINALIZER.as_bytes()).is_some();
    let candidates = view.range(&prefix, None).filter(|pod| mentions(&pod.body.head) || mentions(&pod.body.tail));

    let mut kept = BTreeMap::new();
    for pod in candidates.map(|record| Pod::from(object::decode(record))).filter(has_finalizer) {
        let metadata = pod.metadata();
        let name = PodName { namespace: metadata.namespace().to_owned(), name: metadata.name().to_owned() };
        kept.insert(name, Instant::now());
    }
    kept
}

async fn patch(client: &Client, pod: &PodName, metadata: api_json::Value) -> Result<(), ApiError> {
    let patch = json!({ "metadata": metadata });

    match client.patch(&POD, &pod.namespace, &pod.name, "", &patch, PatchType::StrategicPatch).await {
        Err(error) if error.code() != StatusCode::NOT_FOUND => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use volume_core::{Node, Operation, Origin, Record, Volume};

    use super::*;

    #[test]
    fn pods_are_kept_from_the_hold_until_the_commit() {
        let moving = |phase| Some(Operation { from: "a".into(), to: "b".into(), phase, ..Operation::default() });
        let restoring = moving(Phase::Stopping).map(|stop| Operation { origin: Some(Origin::default()), ..stop });

        for (case, operation, is_cordoned, expected) in [
            ("the pods still run", moving(Phase::Copying), true, false),
            ("the last changes are sent", moving(Phase::Stopping), true, true),
            ("the copy is installed", moving(Phase::Installing), true, true),
            ("the move is committed", moving(Phase::Finishing), true, false),
            ("the move has ended or failed", None, true, false),
            ("the node is not drained", moving(Phase::Stopping), false, false),
            ("a restore does not need the node", restoring, true, false),
        ] {
            let cluster = Cluster {
                nodes: vec![Node { name: "a".into(), is_cordoned, ..Node::default() }],
                records: [("v".to_owned(), Record { operation, ..Record::default() })].into(),
                ..Cluster::default()
            };
            assert_eq!(is_leaving(&cluster, "v"), expected, "{case}");
        }
    }

    #[test]
    fn attempt_is_forgotten_when_the_node_is_uncordoned() {
        for is_cordoned in [true, false] {
            let cluster = Cluster {
                nodes: vec![Node { name: "a".into(), is_cordoned, ..Node::default() }],
                volumes: [("v".to_owned(), Volume { node: "a".into(), ..Volume::default() })].into(),
                ..Cluster::default()
            };

            let mut drains = Drains::default();
            drains.on_start("v");
            drains.forget_ended(&cluster);
            assert_eq!(drains.has_attempted("v"), is_cordoned);
        }
    }

    #[test]
    fn move_waits_for_a_kept_pod_only_until_its_deletion_is_confirmed() {
        for (metadata, expected) in [
            (json!({ "finalizers": [FINALIZER] }), false),
            (json!({ "finalizers": [FINALIZER], "deletionGracePeriodSeconds": 30 }), false),
            (json!({ "finalizers": [FINALIZER], "deletionGracePeriodSeconds": 0 }), true),
            (json!({ "finalizers": ["example.com/other"], "deletionGracePeriodSeconds": 0 }), false),
        ] {
            assert_eq!(is_only_kept(&Pod::from(json!({ "metadata": metadata }))), expected, "{metadata}");
        }
    }
}
