//! Sends JSON messages and blobs over channels between members.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use container_runtime::BlobStream;
use container_runtime::pushed::Blob;
use futures::{StreamExt, stream};
use net_cluster::{Channel, Dial, Method, NodeId, Protocol};
use serde::Serialize;
use serde::de::DeserializeOwned;
use supervisor::Error;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Maximum size of a JSON message, enough for the blobs of an image for every platform.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Maximum frame size of a blob, in bytes. Comfortably more than containerd reads at once.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// How long a receiver may stall before the sender aborts.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits the blobs that this process sends at once, so that a rollout leaves capacity for other work.
static SENDS: Semaphore = Semaphore::const_new(32);

/// Why a member did not deliver a message or a blob.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("the member closed the stream; it may run an older release")]
    Closed,
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("the member does not have the blob")]
    MissingBlob,
    #[error("the sender is slower than {} KiB/s", .bytes_per_second >> 10)]
    TooSlow { bytes_per_second: u32 },
    #[error("the blob is longer than {size} bytes")]
    TooLong { size: u64 },
}

/// The slowest acceptable transfer.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// The minimum rate.
    pub(super) bytes_per_second: u32,
    /// How far a sender may fall behind that rate. This is also the longest stall.
    pub(super) slack: Duration,
}

/// The pace of a blob that has no faster source.
pub(super) const ONLY_SOURCE: Pace = Pace { bytes_per_second: 16 << 10, slack: Duration::from_secs(60) };

pub(super) async fn send(channel: &mut Channel, message: &impl Serialize) -> Result<(), Error> {
    Ok(channel.send(&serde_json::to_vec(message)?).await?)
}

pub(super) async fn receive<T: DeserializeOwned>(channel: &mut Channel) -> Result<T, Error> {
    let frame = channel.receive_within(MESSAGE_BYTES_MAX).await?.ok_or(TransferError::Closed)?;
    Ok(serde_json::from_slice(&frame)?)
}

/// Sends the last message.
pub(super) async fn finish(channel: &mut Channel, message: &impl Serialize) -> Result<(), Error> {
    send(channel, message).await?;
    Ok(channel.finish().await?)
}

/// Sends one request and receives one response.
pub(super) async fn call<T: DeserializeOwned>(
    dial: &dyn Dial,
    node: NodeId,
    method: Method,
    request: &impl Serialize,
    limit: Duration,
) -> Result<T, Error> {
    let calling = async {
        let mut channel = dial.open(node, Protocol::Rpc, method).await?;
        finish(&mut channel, request).await?;
        receive(&mut channel).await
    };
    timeout(limit, calling).await.map_err(|_| TransferError::Timeout(limit))?
}

/// Sends a blob, or nothing if this node lacks it.
pub(super) async fn send_blob(mut channel: Channel, blob: Option<BlobStream>) -> Result<(), Error> {
    if let Some(mut blob) = blob {
        let _permit = timeout(SEND_TIMEOUT, SENDS.acquire()).await??;
        while let Some(frame) = blob.next().await {
            timeout(SEND_TIMEOUT, channel.send(&frame?)).await??;
        }
    }
    Ok(channel.finish().await?)
}

/// Requests a blob from a member. Fails at once if the member lacks it. The caller verifies the digest.
pub(super) async fn request_blob(
    dial: &dyn Dial,
    node: NodeId,
    method: Method,
    blob: &Blob,
    pace: Pace,
) -> Result<BlobStream, Error> {
    let mut channel = timeout(pace.slack, dial.open(node, Protocol::Rpc, method)).await??;
    timeout(pace.slack, finish(&mut channel, &blob.digest)).await??;

    let frames = stream::try_unfold(channel, |mut channel| async {
        let frame = channel.receive_within(FRAME_BYTES_MAX).await.map_err(io::Error::other)?;
        Ok(frame.map(|frame| (frame, channel)))
    });
    let mut frames = paced(frames.boxed(), blob.size, pace);

    let first = frames.next().await.transpose()?;
    if first.is_none() && blob.size > 0 {
        return Err(TransferError::MissingBlob.into());
    }
    Ok(stream::iter(first.map(Ok)).chain(frames).boxed())
}

/// Fails a stream that exceeds `size` or falls behind `pace`. Only the time spent waiting for the sender counts.
pub(super) fn paced(blob: BlobStream, size: u64, pace: Pace) -> BlobStream {
    let transfer = PacedTransfer { blob, size, pace, bytes_left: size, slack: pace.slack };
    let frames = stream::try_unfold(transfer, |mut transfer| async move {
        let frame = transfer.next_frame().await?;
        Ok(frame.map(|frame| (frame, transfer)))
    });

    frames.fuse().boxed()
}

struct PacedTransfer {
    blob: BlobStream,
    size: u64,
    pace: Pace,
    bytes_left: u64,
    /// How long the next frame may take.
    slack: Duration,
}

impl PacedTransfer {
    async fn next_frame(&mut self) -> io::Result<Option<Bytes>> {
        let bytes_per_second = self.pace.bytes_per_second;
        let too_slow = || io::Error::other(TransferError::TooSlow { bytes_per_second });
        if self.slack.is_zero() {
            return Err(too_slow());
        }

        let started = Instant::now();
        let next = timeout(self.slack, self.blob.next()).await.map_err(|_| too_slow())?;
        let Some(frame) = next.transpose()? else { return Ok(None) };

        if frame.len() as u64 > self.bytes_left {
            return Err(io::Error::other(TransferError::TooLong { size: self.size }));
        }
        self.bytes_left -= frame.len() as u64;

        // Waiting uses up slack. A frame earns back the time that it would take at the minimum rate.
        let earned = Duration::from_secs_f64(frame.len() as f64 / f64::from(bytes_per_second));
        self.slack = (self.slack + earned).saturating_sub(started.elapsed()).min(self.pace.slack);
        Ok(Some(frame))
    }
}
