//! Which snapshots are being sent to whom, so that the log after them is kept. Main type: [`Sending`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a follower's need counts after the end: until its next answer is known, or the next try has begun.
const AFTERMATH: Duration = Duration::from_secs(15);

/// One entry a follower.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sending(Arc<Mutex<BTreeMap<NodeId, Need>>>);

#[derive(Clone, Copy, Debug)]
struct Need {
    /// The last entry in the snapshot.
    last: u64,
    /// When sending ended, if it has.
    ended: Option<Instant>,
}

/// Marks the end when dropped.
#[derive(Debug)]
pub(crate) struct Sent(Sending, NodeId);

impl Sending {
    /// A snapshot up to this entry is on its way until the guard is dropped.
    pub(crate) fn begin(&self, to: NodeId, last: u64) -> Sent {
        self.0.lock().insert(to, Need { last, ended: None });
        Sent(self.clone(), to)
    }

    /// The last entry in each snapshot that a follower goes on from.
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
