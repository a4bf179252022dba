//! What the calls about images share: limits, timeouts and the transfer of a blob.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use container_runtime::BlobStream;
use container_runtime::pushed::{Blob, Digest};
use futures::{StreamExt, stream};
use net_cluster::rpc::{Call, Encoding, Json, Many, Raw, Sender};
use net_cluster::{Dial, NodeId};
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

pub(crate) type Message<T> = Json<T, MESSAGE_BYTES_MAX>;

/// A blob's content. There are no frames if the callee lacks the blob.
pub(crate) type BlobFrames = Many<Raw<FRAME_BYTES_MAX>>;

/// Why a member did not deliver a message or a blob.
#[derive(Debug, thiserror::Error)]
enum TransferError {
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
pub(crate) struct Pace {
    /// The minimum rate.
    pub(super) bytes_per_second: u32,
    /// How far a sender may fall behind that rate. This is also the longest stall.
    pub(super) slack: Duration,
}

/// The pace of a blob that has no faster source.
pub(crate) const ONLY_SOURCE: Pace = Pace { bytes_per_second: 16 << 10, slack: Duration::from_secs(60) };

/// Makes a unary call with a timeout.
pub(crate) async fn call<Q: Encoding, R: Encoding>(
    dial: &dyn Dial,
    node: NodeId,
    call: Call<Q, R>,
    request: &Q::Message,
    limit: Duration,
) -> Result<R::Message, Error> {
    let response = timeout(limit, call.call(dial, node, request)).await;
    Ok(response.map_err(|_| TransferError::Timeout(limit))??)
}

/// Sends a blob, or nothing if this node lacks it.
pub(crate) async fn send_blob(mut sender: Sender<BlobFrames>, blob: Option<BlobStream>) -> Result<(), Error> {
    if let Some(mut blob) = blob {
        let _permit = timeout(SEND_TIMEOUT, SENDS.acquire()).await??;
        while let Some(frame) = blob.next().await {
            timeout(SEND_TIMEOUT, sender.send(&frame?)).await??;
        }
    }
    Ok(sender.finish().await?)
}

/// Requests a blob from a member. Fails at once if the member lacks it. The caller verifies the digest.
pub(crate) async fn request_blob(
    dial: &dyn Dial,
    node: NodeId,
    call: Call<Message<Digest>, BlobFrames>,
    blob: &Blob,
    pace: Pace,
) -> Result<BlobStream, Error> {
    let (mut sender, receiver) = timeout(pace.slack, call.open(dial, node)).await??;
    timeout(pace.slack, sender.send(&blob.digest)).await??;

    let frames = stream::try_unfold(receiver, |mut receiver| async {
        let frame = receiver.receive().await.map_err(io::Error::other)?;
        Ok(frame.map(|frame| (frame, receiver)))
    });
    let mut frames = paced(frames.boxed(), blob.size, pace);

    let first = frames.next().await.transpose()?;
    if first.is_none() && blob.size > 0 {
        return Err(TransferError::MissingBlob.into());
    }
    Ok(stream::iter(first.map(Ok)).chain(frames).boxed())
}

/// Fails a stream that exceeds `size` or falls behind `pace`. Only the time spent waiting for the sender counts.
pub(crate) fn paced(blob: BlobStream, size: u64, pace: Pace) -> BlobStream {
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
