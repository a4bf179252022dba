//! Syncs the commit index soon after a change, if no later entry does.
//!
//! Raft does not need it on disk. But a node that restarts without a quorum applies its log only up to that index, and
//! serves the result to its pods.

use std::sync::Arc;
use std::time::Duration;

use store::Event;
use tokio::time::sleep;

use crate::node::Inner;

/// How long the commit index may wait for another entry's sync.
const SYNC_DELAY: Duration = Duration::from_secs(2);

/// The key prefix of Leases. They are most of an idle cluster's writes, and are of no use without a quorum.
const LEASES: &str = "coordination.k8s.io/leases/";

/// Returns whether a node must still have this change after restarting alone.
pub(crate) fn is_needed_after_restart(event: &Event) -> bool {
    !event.new.as_ref().is_some_and(|record| record.key.starts_with(LEASES))
}

/// Runs until this node stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    loop {
        inner.published.needs_commit_mark.notified().await;

        // openraft saves the commit index before it applies the entries.
        let Some(position) = inner.log.commit_mark() else { continue };
        sleep(SYNC_DELAY).await;
        inner.log.sync_up_to(position).await;
    }
}
