//! Tracks how long members have been unreachable. Uses monotonic time, so a wrong clock cannot make a member appear
//! dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The reachable members, and since when the others have been unreachable.
#[derive(Debug)]
pub struct Liveness {
    /// When tracking started. Members never reached count as unreachable since then.
    started: Instant,
    /// When each formerly reachable member became unreachable.
    lost: Mutex<BTreeMap<NodeId, Instant>>,
    live: watch::Sender<BTreeSet<NodeId>>,
    /// Which members are reachable but cannot use the API.
    pub(crate) api_access: ApiAccess,
}

impl Default for Liveness {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            lost: Mutex::default(),
            live: watch::Sender::default(),
            api_access: ApiAccess::default(),
        }
    }
}

impl Liveness {
    /// Returns how long another member has been unreachable, or `None` if it is reachable.
    pub fn unreachable_for(&self, id: NodeId) -> Option<Duration> {
        let lost = self.lost.lock();
        if self.live.borrow().contains(&id) {
            return None;
        }

        let since = lost.get(&id).unwrap_or(&self.started);
        Some(since.elapsed())
    }

    /// Subscribes to the set of reachable members, which includes this node.
    pub fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.live.subscribe()
    }

    /// Sets the reachable members. Those that drop out count as unreachable from `since`.
    pub(crate) fn set_live(&self, live: BTreeSet<NodeId>, since: Instant) {
        let mut lost = self.lost.lock();
        self.live.send_if_modified(|before| {
            lost.extend(before.difference(&live).map(|id| (*id, since)));
            lost.retain(|id, _| !live.contains(id));

            let changed = *before != live;
            *before = live;
            changed
        });
    }
}

/// What this node knows about members' access to the API.
#[derive(Debug, Default)]
pub(crate) struct ApiAccess {
    /// Notified when a request of this node fails.
    pub(crate) failed: tokio::sync::Notify,
    /// On a voter: the members that are marked as unable to use the API, and since when.
    pub(crate) marked: watch::Sender<BTreeMap<NodeId, Instant>>,
}
