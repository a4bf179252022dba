//! Keeps a peer that may mistake a local pod for an earlier one from exchanging packets with it (ADR 137).

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use net_cluster::NodeId;

use crate::pod::Fences;

/// The fences that the packet path enforces. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SharedFences(Arc<ArcSwap<Fences>>);

impl SharedFences {
    /// Replaces the fences.
    pub fn set(&self, fences: Fences) {
        self.0.store(Arc::new(fences));
    }

    /// Returns whether packets may pass between a peer and a local address.
    pub fn allow(&self, peer: NodeId, local: IpAddr) -> bool {
        self.0.load().get(&peer).is_none_or(|fenced| !fenced.contains(&local))
    }
}
