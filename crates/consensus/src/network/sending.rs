//! Tracks outgoing snapshot transfers, so that the log after each snapshot is retained.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the log is still retained after a transfer ends: until the follower's next response or the next attempt.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// The latest transfer to each follower.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotTransfers(Arc<Mutex<BTreeMap<NodeId, Transfer>>>);

#[derive(Clone, Copy, Debug)]
struct Transfer {
    /// The last entry in the snapshot.
    last: u64,
    /// When the transfer ended, if it has.
    ended: Option<Instant>,
}

/// Marks the end of a transfer when dropped.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    transfers: SnapshotTransfers,
    follower: NodeId,
}

impl SnapshotTransfers {
    /// Registers the transfer of a snapshot that ends at index `last`, until the guard is dropped.
    pub(crate) fn begin(&self, to: NodeId, last: u64) -> TransferGuard {
        self.0.lock().insert(to, Transfer { last, ended: None });
        TransferGuard { transfers: self.clone(), follower: to }
    }

    pub(crate) fn is_running(&self, to: NodeId) -> bool {
        self.0.lock().get(&to).is_some_and(|transfer| transfer.ended.is_none())
    }

    /// Returns the last index of each snapshot that a follower will continue from.
    pub(crate) fn needed(&self) -> Vec<u64> {
        let mut transfers = self.0.lock();
        transfers.retain(|_, transfer| transfer.ended.is_none_or(|ended| ended.elapsed() < GRACE_PERIOD));
        transfers.values().map(|transfer| transfer.last).collect()
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        if let Some(transfer) = self.transfers.0.lock().get_mut(&self.follower) {
            transfer.ended = Some(Instant::now());
        }
    }
}
