//! Tracks outgoing snapshot transfers, so that the log after each snapshot is retained.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the log is still retained after a transfer ends: until the follower's next response or the next attempt.
const AFTERMATH: Duration = Duration::from_secs(15);

/// The latest transfer to each follower.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sending(Arc<Mutex<BTreeMap<NodeId, Need>>>);

#[derive(Clone, Copy, Debug)]
struct Need {
    /// The last entry in the snapshot.
    last: u64,
    /// When the transfer ended, if it has.
    ended: Option<Instant>,
}

/// Marks the end of a transfer when dropped.
#[derive(Debug)]
pub(crate) struct Sent(Sending, NodeId);

impl Sending {
    /// Registers the transfer of a snapshot that ends at index `last`, until the guard is dropped.
    pub(crate) fn begin(&self, to: NodeId, last: u64) -> Sent {
        self.0.lock().insert(to, Need { last, ended: None });
        Sent(self.clone(), to)
    }

    /// Returns the last index of each snapshot that a follower will continue from.
    pub(crate) fn needed(&self) -> Vec<u64> {
        let mut needs = self.0.lock();
        needs.retain(|_, need| need.ended.is_none_or(|ended| ended.elapsed() < AFTERMATH));
        needs.values().map(|need| need.last).collect()
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        if let Some(need) = self.0.0.lock().get_mut(&self.1) {
            need.ended = Some(Instant::now());
        }
    }
}
