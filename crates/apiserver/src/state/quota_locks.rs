//! Locks that serialize the writes that count against a ResourceQuota.

use std::sync::Arc;

use tokio::sync::Mutex;

/// Number of locks. High enough that writers in different namespaces rarely share one.
pub(crate) const LOCK_COUNT: usize = 64;

/// Serializes writes in namespaces that have a quota. Each write updates the quota, so concurrent writes would
/// conflict.
#[derive(Debug)]
pub struct QuotaLocks(pub(crate) [Arc<Mutex<()>>; LOCK_COUNT]);

impl Default for QuotaLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}
