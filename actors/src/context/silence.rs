//! Since when members are silent. By monotonic time, so that a clock set wrong makes nobody dead. Main type: [`Liveness`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Who is heard, and since when the others are not.
#[derive(Debug)]
pub struct Liveness {
    /// Before this nobody was listened to.
    started: Instant,
    /// When those fell silent that were heard once.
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
    /// How long a member other than this node has been silent; `None` while it is heard.
    pub fn silence(&self, id: NodeId) -> Option<Duration> {
        let lost = self.lost.lock();
        let since = || lost.get(&id).copied().unwrap_or(self.started);
        (!self.live.borrow().contains(&id)).then(|| since().elapsed())
    }

    /// Who is heard, this node among them; changes whenever somebody falls silent or is heard again.
    pub fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.live.subscribe()
    }

    /// Who was heard until now and is no more fell silent at `since`.
    pub(crate) fn note(&self, live: BTreeSet<NodeId>, since: Instant) {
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
