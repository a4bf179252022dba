//! Sends JSON messages and blobs over channels between members.

use std::io;
use std::time::Duration;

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
    let frame = channel.receive_within(MESSAGE_BYTES_MAX).await?;
    Ok(serde_json::from_slice(&frame.ok_or("the member closed the stream; it may run an older release")?)?)
}

/// Sends the last message.
pub(super) async fn finish(channel: &mut Channel, message: &impl Serialize) -> Result<(), Error> {
    send(channel, message).await?;
    Ok(channel.finish().await?)
}

/// Sends one request and receives one response.
pub(super) async fn call<T: DeserializeOwned>(
    dial: &dyn Dial,
    (node, method): (NodeId, Method),
    request: &impl Serialize,
    limit: Duration,
) -> Result<T, Error> {
    let calling = async {
        let mut channel = dial.open(node, Protocol::Rpc, method).await?;
        finish(&mut channel, request).await?;
        receive(&mut channel).await
    };
    timeout(limit, calling).await.map_err(|_| format!("no response within {limit:?}"))?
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
    (node, method): (NodeId, Method),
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
        return Err("the member does not have the blob".into());
    }
    Ok(stream::iter(first.map(Ok)).chain(frames).boxed())
}

/// Fails a stream that exceeds `size` or falls behind `pace`. Only the time spent waiting for the sender counts.
pub(super) fn paced(blob: BlobStream, size: u64, pace: Pace) -> BlobStream {
    let next = move |(mut blob, left, slack): (BlobStream, u64, Duration)| async move {
        let started = Instant::now();
        let slow = || io::Error::other(format!("the sender is slower than {} KiB/s", pace.bytes_per_second >> 10));
        if slack.is_zero() {
            return Err(slow());
        }
        let Some(frame) = timeout(slack, blob.next()).await.map_err(|_| slow())?.transpose()? else { return Ok(None) };
        let long = || io::Error::other(format!("the blob is longer than {size} bytes"));
        let left = left.checked_sub(frame.len() as u64).ok_or_else(long)?;
        let earned = Duration::from_secs_f64(frame.len() as f64 / f64::from(pace.bytes_per_second));
        let slack = (slack + earned).saturating_sub(started.elapsed()).min(pace.slack);
        Ok(Some((frame, (blob, left, slack))))
    };
    stream::try_unfold((blob, size, pace.slack), next).fuse().boxed()
}
