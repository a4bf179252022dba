//! Delivers audit events to this node's files and to the webhook. The two have separate queues, so an unreachable webhook
//! does not delay the files.

mod files;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::state::ServerState;

/// How long a shutdown waits for the last events.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Delivers events until the future is dropped.
pub(crate) async fn run(shared: Arc<ServerState>) {
    tokio::join!(files::run(&shared), files::run_loss_reports(&shared), webhook::run(&shared));
}

/// Makes one last attempt to deliver the queued events.
pub(crate) async fn flush(shared: &Arc<ServerState>) {
    let flushing = async {
        let written = files::flush(shared).await;
        webhook::send(shared).await;
        written
    };

    let flushed = tokio::time::timeout(FLUSH_TIMEOUT, flushing).await;
    if let Err(error) = flushed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        warn!(%error, "failed to deliver the last audit events");
    }
}
