//! The server side of `mesh backup`. Streams the archive in frames and ends with an empty frame.
//! See `cluster_backup::backup`.

use std::time::Duration;

use actors::Node;
use anyhow::{Result, anyhow};
use api_json::Value;
use bytes::Bytes;
use cluster_backup::backup::Backup;
use net_cluster::Channel;
use net_cluster::rpc::{Many, Raw, Sender};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::info;

use admin_protocol::responses::BackupInfo;

/// Number of buffered chunks: one is encoded while another is sent. A slow disk or pipe applies backpressure to the
/// encoder.
const BUFFERED_CHUNKS: usize = 2;

/// Maximum frame size in bytes. A chunk may span several frames.
const FRAME_BYTES: usize = 1 << 20;

/// How long a client may take to accept one frame. A stalled client holds a thread and an old copy of the state.
const FRAME_TIMEOUT: Duration = Duration::from_secs(600);

/// The recipient of an archive: a client, or a member that forwards it.
pub(super) trait FrameSink {
    fn send_frame(&mut self, frame: &[u8]) -> impl Future<Output = Result<()>> + Send;
}

impl FrameSink for Channel {
    async fn send_frame(&mut self, frame: &[u8]) -> Result<()> {
        Ok(self.send(frame).await?)
    }
}

impl FrameSink for Sender<Many<Raw>> {
    async fn send_frame(&mut self, frame: &[u8]) -> Result<()> {
        Ok(self.send(&Bytes::copy_from_slice(frame)).await?)
    }
}

/// Takes a backup, and returns it with the response that precedes its archive.
pub(super) async fn take(node: &Node) -> Result<(Value, Backup)> {
    let backup = Backup::take(&node.local, &node.store, &node.cluster_key).await?;
    let header = backup.header();
    let info = BackupInfo { cluster: header.cluster.clone(), revision: header.revision };

    Ok((api_json::to_value(info)?, backup))
}

/// Sends the archive. On failure the final empty frame is missing.
pub(super) async fn send(backup: Backup, sink: &mut impl FrameSink) -> Result<()> {
    info!(revision = backup.header().revision, "taking a backup");

    let (sender, mut chunks) = mpsc::channel(BUFFERED_CHUNKS);
    // Encoding is CPU-bound, so keep it off the threads that serve clients.
    let encoder = tokio::task::spawn_blocking(move || {
        for chunk in backup.chunks() {
            // The client may have disconnected.
            if sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });

    while let Some(chunk) = chunks.recv().await {
        for frame in chunk?.chunks(FRAME_BYTES) {
            timeout(FRAME_TIMEOUT, sink.send_frame(frame)).await??;
        }
    }

    // The channel also closes if the encoder panics, and a truncated archive must not get its final frame.
    encoder.await.map_err(|error| anyhow!(error))?;
    sink.send_frame(b"").await
}
