//! Shares the node settings that the pod planner reads.

use std::sync::Arc;

use kubelet_core::observed::NodeInfo;
use parking_lot::{RwLock, RwLockWriteGuard};

/// The current [`NodeInfo`]. Readers take a snapshot, which later changes do not affect.
#[derive(Clone, Debug, Default)]
pub struct SharedNodeInfo(Arc<RwLock<Arc<NodeInfo>>>);

impl SharedNodeInfo {
    pub(crate) fn new(node_info: NodeInfo) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(node_info))))
    }

    /// Returns a snapshot.
    pub fn get(&self) -> Arc<NodeInfo> {
        self.0.read().clone()
    }

    /// Locks the settings for a change with [`Arc::make_mut`].
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Arc<NodeInfo>> {
        self.0.write()
    }
}
