//! Batches Service and EndpointSlice events to nodes. Every node watches all of them, so a rollout would otherwise cost
//! one packet per change and node.
//!
//! The first change after an idle period is sent immediately. Later ones are batched for a delay that grows with the
//! cluster, and only the last change of each object is sent. A new pod ends the delay for its node, because it needs the
//! environment variables of the Services that were created before it.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::pod::POD;
use api::kinds::service::SERVICE;
use api_common::request::Change;
use futures::FutureExt;
use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::backend::LocalWatch;
use super::wire::{ApiIdentity, Call};

/// The delay added per node that this voter serves. With three voters, this is one millisecond per node in the cluster.
const DELAY_PER_NODE: Duration = Duration::from_millis(3);

/// The maximum delay, equal to kube-proxy's `minSyncPeriod`.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// How often changes are read during a delay. Reading each as it arrives would wake a task per change and node, and a
/// watch that lags for long is closed.
const READ_INTERVAL: Duration = Duration::from_millis(150);

/// Maximum number of changes to batch during a delay. Reaching it ends the delay.
const MAX_BATCH: usize = 2048;

/// The nodes whose watches this voter paces.
#[derive(Debug, Default)]
pub(super) struct Pacer(Mutex<HashMap<NodeId, Weak<NodePace>>>);

/// The state that one node's watches share.
#[derive(Debug)]
struct NodePace {
    /// The end of the latest delay. The watches send at the same moment, so that they share packets.
    due: Mutex<Instant>,
    /// The number of the kubelet's pod watches on this voter. Also notified for each new pod.
    pod_watches: watch::Sender<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Collection {
    Pods,
    Services,
    EndpointSlices,
}

/// Decides when one watch sends its changes.
#[derive(Debug)]
pub(super) struct Pace<'a> {
    pacer: &'a Pacer,
    collection: Collection,
    node: Arc<NodePace>,
    pod_watches: watch::Receiver<usize>,
    has_sent: bool,
}

impl Pacer {
    /// Registers a node's watch. Returns `None` if it has no part in pacing.
    pub(super) fn register(&self, id: NodeId, call: &Call) -> Option<Pace<'_>> {
        let collection = match &call.kind {
            kind if kind.is(&ENDPOINT_SLICE) => Collection::EndpointSlices,
            kind if kind.is(&SERVICE) => Collection::Services,
            kind if kind.is(&POD) && call.identity == ApiIdentity::Kubelet => Collection::Pods,
            _ => return None,
        };

        let mut nodes = self.0.lock();
        nodes.retain(|_, node| node.strong_count() > 0);
        let new = || Arc::new(NodePace { due: Mutex::new(Instant::now()), pod_watches: watch::Sender::new(0) });
        let node = nodes.get(&id).and_then(Weak::upgrade).unwrap_or_else(new);
        nodes.insert(id, Arc::downgrade(&node));

        if collection == Collection::Pods {
            node.pod_watches.send_modify(|count| *count += 1);
        }
        Some(Pace { pacer: self, collection, pod_watches: node.pod_watches.subscribe(), node, has_sent: false })
    }

    fn delay(&self) -> Duration {
        let nodes = u32::try_from(self.0.lock().len()).unwrap_or(u32::MAX);
        (DELAY_PER_NODE * nodes).min(DELAY_MAX)
    }
}

impl Pace<'_> {
    /// Returns the next changes to send, or `None` once the watch has ended.
    pub(super) async fn next(&mut self, feed: &mut LocalWatch) -> Option<Vec<Change>> {
        let is_delayed = match self.collection {
            Collection::Pods => false,
            // If another voter sends the node's pods, nothing here could end the delay in time.
            Collection::Services => *self.pod_watches.borrow() > 0,
            Collection::EndpointSlices => true,
        };

        if std::mem::replace(&mut self.has_sent, true) && is_delayed {
            let batch = self.gather(feed).await;
            if !batch.is_empty() {
                return Some(coalesced(batch));
            }
        }

        let changes = feed.changes().await?;
        if self.collection == Collection::Pods && changes.iter().any(|change| matches!(change, Change::Added(_))) {
            self.node.pod_watches.send_modify(|_| ());
            // Let the Services go first.
            tokio::task::yield_now().await;
        }

        Some(changes)
    }

    /// Returns the changes that arrive during the node's delay.
    async fn gather(&mut self, feed: &mut LocalWatch) -> Vec<Change> {
        let due = self.due();
        let mut batch = Vec::new();
        loop {
            // Checked before reading, so that the batch has everything that preceded the pod.
            let is_last = self.pod_watches.borrow_and_update().has_changed() || Instant::now() >= due;
            while let Some(Some(changes)) = unconstrained(feed.changes()).now_or_never() {
                batch.extend(changes);
                if batch.len() >= MAX_BATCH {
                    // The rest follows without a delay.
                    self.pod_watches.mark_changed();
                    return batch;
                }
            }

            if is_last {
                return batch;
            }
            if timeout_at(due.min(Instant::now() + READ_INTERVAL), self.pod_watches.changed()).await.is_ok() {
                // `changed` marked the value as seen, but the next round must see it to end the delay.
                self.pod_watches.mark_changed();
            }
        }
    }

    /// Returns the end of the node's delay, and starts one if none is running.
    fn due(&self) -> Instant {
        let now = Instant::now();
        let delay = self.pacer.delay();
        let mut due = self.node.due.lock();
        if *due <= now {
            *due = now + delay;
        }
        *due
    }
}

impl Drop for Pace<'_> {
    fn drop(&mut self) {
        if self.collection == Collection::Pods {
            self.node.pod_watches.send_modify(|count| *count -= 1);
        }
    }
}

/// Removes the changes that a later one supersedes. The order is kept, so a watch that is interrupted can resume from
/// the last event received, and a bookmark still follows everything that it covers.
fn coalesced(mut changes: Vec<Change>) -> Vec<Change> {
    let mut later = HashSet::with_capacity(changes.len());
    changes.reverse();
    changes.retain(|change| match change {
        Change::Added(record) | Change::Modified(record) | Change::Deleted(record, _) => {
            later.insert(record.key.clone())
        }
        Change::Bookmark { .. } | Change::Failed(_) => {
            later.clear();
            true
        }
    });
    changes.reverse();
    changes
}

#[cfg(test)]
mod tests {
    use api::kinds::node::NODE;
    use api_common::object;
    use api_common::request::Verb;
    use api_json::json;
    use store::Revision;

    use super::*;

    /// A lower-case letter is a modification, an upper-case letter a deletion, and `|` a bookmark.
    fn change((letter, revision): (char, u64)) -> Change {
        let revision = Revision(revision);
        let key = letter.to_lowercase().to_string();
        let record = object::record(object::put(&NODE, key.into(), &json!({})), None, revision).unwrap();
        match letter {
            '|' => Change::Bookmark { revision, initial: true },
            'a'..='z' => Change::Modified(record),
            _ => Change::Deleted(record, revision),
        }
    }

    #[test]
    fn keeps_last_change_of_each_object_before_bookmark() {
        let rows: [(&str, &[u64]); 5] =
            [("", &[]), ("abca", &[1, 2, 3]), ("abA", &[1, 2]), ("Aa", &[1]), ("aa|aba", &[1, 2, 4, 5])];
        for (letters, expect) in rows {
            let sent = coalesced(letters.chars().zip(0..).map(change).collect());
            let revision = |change: &Change| match change {
                Change::Added(record) | Change::Modified(record) => record.modified.0,
                Change::Deleted(_, revision) | Change::Bookmark { revision, .. } => revision.0,
                Change::Failed(error) => panic!("{error}"),
            };
            assert_eq!(sent.iter().map(revision).collect::<Vec<_>>(), expect, "{letters}");
        }
    }

    #[test]
    fn delay_grows_with_nodes_up_to_one_second() {
        let pacer = Pacer::default();
        let call = Call::new(Verb::Watch, &SERVICE, "", "");
        for (nodes, expect) in [(10, 30), (500, 1000), (1, 3)] {
            let _open: Vec<_> = (0..2 * nodes).map(|watch| pacer.register(NodeId(watch / 2), &call)).collect();
            assert_eq!(pacer.delay(), Duration::from_millis(expect));
        }
    }
}
