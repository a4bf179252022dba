//! Lets `mesh leave` wait for a node whose process it cannot see, such as one in a container.

use std::fs::File;
use std::path::Path;

use anyhow::{Result, ensure};
use node_base::data_dir::state::MachineState;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::command::down::{POLL_INTERVAL, STOP_TIMEOUT};

/// Locks the data directory until this process exits. The node calls this before it empties the directory, which looks
/// abandoned before the volumes are dealt with.
pub(in crate::command) fn lock_until_exit(data_dir: &Path) {
    match File::open(data_dir).and_then(|dir| dir.lock().map(|()| dir)) {
        Ok(dir) => std::mem::forget(dir),
        Err(error) => warn!(%error, "failed to lock the data directory; `mesh leave` may return early"),
    }
}

/// Waits until the node has emptied its data directory and has exited.
pub(super) async fn wait(data_dir: &Path) -> Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !is_complete(data_dir)? {
        ensure!(Instant::now() < deadline, "see the node's log, and repeat the command");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn is_complete(data_dir: &Path) -> Result<bool> {
    // The state comes first, because the node has taken the lock by the time that it changes.
    if matches!(MachineState::read(data_dir)?, MachineState::Member | MachineState::FormerMember) {
        return Ok(false);
    }
    Ok(!matches!(File::open(data_dir)?.try_lock_shared(), Err(std::fs::TryLockError::WouldBlock)))
}
