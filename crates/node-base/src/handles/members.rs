//! The cluster's members, as this node knows them.

use std::sync::Arc;
use std::time::Duration;

use membership_core::Member;
use net_cluster::{NodeId, PeerTable};
use store::View;

use super::Reader;
use crate::handles::feed::Feed;
use crate::handles::liveness::Liveness;

/// The handle for looking up members and their reachability.
#[derive(Clone, Debug)]
pub struct Members {
    /// This node's ID.
    pub local_id: NodeId,
    /// The members that the transport accepts and dials.
    pub peers: Arc<PeerTable>,
    /// The latest membership feed, from the local state, gossip or a voter. Persisted across restarts.
    pub feed: Reader<Option<Arc<Feed>>>,
    /// Reachability of the other members.
    pub liveness: Arc<Liveness>,
}

impl Members {
    /// Returns the membership feed of a view, or `None` if the view predates the cluster's bootstrap.
    pub fn feed_of(&self, view: &View) -> Option<Feed> {
        match self.feed.get() {
            Some(latest) => latest.advance(view),
            None => Feed::of(view),
        }
    }

    /// Returns the members in a view, sorted by ID.
    pub fn in_view(&self, view: &View) -> Vec<Arc<Member>> {
        self.feed_of(view).map(|feed| feed.members).unwrap_or_default()
    }

    /// Returns how long to pause after scanning all members. It grows with the cluster, so scans take a constant share
    /// of time even if hundreds of nodes join at once.
    pub fn scan_pause(&self) -> Duration {
        const PER_MEMBER: Duration = Duration::from_micros(200);
        PER_MEMBER * u32::try_from(self.peers.load().count()).unwrap_or(u32::MAX)
    }
}
