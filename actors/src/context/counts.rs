//! What metrics count. Main type: [`Counts`].

use std::sync::atomic::AtomicU64;

/// What has happened since this process started.
#[derive(Debug, Default)]
pub struct Counts {
    pub(crate) leader_changes: AtomicU64,
    pub(crate) silences: AtomicU64,
    pub(crate) paths_lost: AtomicU64,
    /// Voters whose state differs from that of most.
    pub(crate) differing: AtomicU64,
}
