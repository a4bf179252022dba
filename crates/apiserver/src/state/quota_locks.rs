//! Locks that serialize the writes that count against a ResourceQuota.

use std::sync::Arc;

use tokio::sync::Mutex;

/// Writers of different namespaces rarely wait for each other.
pub(crate) const LANES: usize = 64;

/// Where the writers of namespaces with a quota wait for their turn: each changes the quota, and would run into the others.
#[derive(Debug)]
pub struct QuotaLocks(pub(crate) [Arc<Mutex<()>>; LANES]);

impl Default for QuotaLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}
