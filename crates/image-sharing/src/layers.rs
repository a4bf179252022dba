//! Shares the layers of public images between the members of a site, so that each layer leaves its registry once.
//!
//! A member claims a layer at the layer's `Tracker`, which every member of the site finds by rendezvous hashing.
//! The runtime verifies each layer against a digest from the registry, so no peer needs to be trusted. Every wait for
//! a peer is bounded and ends in a download from the registry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use container_runtime::pushed::{Blob, Digest};
use container_runtime::{BlobStream, ContainerRuntime, LayerFetcher, MissingLayer, PullError};
use futures::future::{self, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use net_cluster::rpc::{End, Handlers, Sender};
use net_cluster::{Dial, Endpoint, NodeId, declare_calls};
use node_base::errors::error_chain;
use node_base::handles::Members;
use supervisor::Error;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::peers::Peers;
use super::tracker::{CLAIM_LAYER, ClaimRequest, Report, Reports, Source, TRACKER, Tracker};
use super::transfer::{self, BlobFrames, Message, Pace};

/// Timeout for a peer to acknowledge a claim or to respond to a lookup.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum trackers that are tried for a claim. Members of older releases are not trackers.
const TRACKERS_MAX: usize = 8;

/// Maximum claims for a layer, and maximum holders that are tried after a lookup.
const ATTEMPTS_MAX: usize = 3;

/// Maximum peers that are queried for a layer that its tracker does not know.
const LOOKUPS_MAX: usize = 64;

/// The interval of progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The slowest peer that is still used. A member also waits no longer for others than a transfer at this pace takes.
const PEER: Pace = Pace { bytes_per_second: 256 << 10, slack: Duration::from_secs(10) };

/// How long a member waits for others, in addition to the time for the layer's size.
const WAIT_MIN: Duration = Duration::from_secs(30);

/// The longest that a member waits for others.
const WAIT_MAX: Duration = Duration::from_secs(600);

declare_calls! {
    /// Returns whether the callee shares a layer.
    FIND_LAYER = Rpc 0x033 for Members: Message<Digest> => Message<bool>;

    /// Reads a layer that the callee shares.
    READ_LAYER = Rpc 0x034 for Members: Message<Digest> => BlobFrames;
}

/// Starts sharing this node's layers. A node without a runtime has none, but is still a tracker.
pub fn register(runtime: Option<Arc<dyn ContainerRuntime>>, handlers: &Handlers) {
    TRACKER.register(handlers);

    handlers.unary(FIND_LAYER, runtime.clone(), |runtime, _, digest| async move {
        Ok(shared_layer(runtime, &digest).await?.is_some())
    });

    handlers.stream(READ_LAYER, runtime, |runtime, _, sender, mut receiver| async move {
        let digest = receiver.receive().await?;
        transfer::send_blob(sender, shared_layer(runtime, &digest).await?).await
    });
}

async fn shared_layer(
    runtime: Option<Arc<dyn ContainerRuntime>>,
    digest: &Digest,
) -> Result<Option<BlobStream>, Error> {
    let Some(runtime) = runtime else { return Ok(None) };
    Ok(runtime.shared_layer(digest.as_str()).await?)
}

/// Fetches layers through the members of this node's site.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct SiteLayers {
    pub members: Members,
    pub endpoint: Endpoint,
}

#[async_trait]
impl LayerFetcher for SiteLayers {
    async fn fetch_layer(&self, layer: MissingLayer<'_>) -> Result<(), PullError> {
        let peers = Peers::of(&self.members).in_site();
        let site = Site { local_id: self.members.local_id, peers, dial: &self.endpoint, tracker: &TRACKER };
        site.fetch(layer).await
    }
}

/// A site, as one member sees it.
struct Site<'a> {
    local_id: NodeId,
    /// The other reachable members.
    peers: Vec<NodeId>,
    dial: &'a dyn Dial,
    tracker: &'static Tracker,
}

/// One layer's download.
struct Download<'a> {
    site: &'a Site<'a>,
    blob: Blob,
    store: &'a (dyn Fn(BlobStream) -> BoxFuture<'a, Result<(), PullError>> + Send + Sync),
    /// The bytes received from the current source.
    received: Arc<AtomicU64>,
}

impl Site<'_> {
    /// Stores a layer from the source that its tracker assigns: a peer that holds it, or its origin. If the trackers or
    /// the holders fail or take too long, searches the peers and then falls back to the origin.
    async fn fetch(&self, MissingLayer { digest, size, origin, store }: MissingLayer<'_>) -> Result<(), PullError> {
        let digest = match Digest::try_from(digest.to_owned()) {
            Ok(digest) if !self.peers.is_empty() => digest,
            _ => return store(origin.await?).await,
        };

        let store = |blob| -> BoxFuture<'_, _> { store(blob) };
        let download = Download { site: self, blob: Blob { digest, size }, store: &store, received: Arc::default() };

        let wait = WAIT_MIN + Duration::from_secs(size / u64::from(PEER.bytes_per_second));
        let deadline = Instant::now() + wait.min(WAIT_MAX);

        let mut request = ClaimRequest { digest: download.blob.digest.clone(), failed: Vec::new() };
        for _ in 0..ATTEMPTS_MAX {
            match timeout_at(deadline, self.claim(&request)).await {
                Ok(Some((Source::Origin, claim))) => {
                    return download.report(claim, download.search_or_pull(origin, &request.failed)).await;
                }
                Ok(Some((Source::Holder(holder), claim))) => {
                    if download.report(claim, download.copy(holder)).await.is_ok() {
                        return Ok(());
                    }
                    request.failed.push(holder);
                }
                // No tracker has assigned a source, or the deadline has passed.
                Ok(None) | Err(_) => break,
            }
        }

        download.search_or_pull(origin, &request.failed).await
    }

    /// Returns all members in the order in which they act as a layer's tracker. The order is part of the protocol.
    fn trackers(&self, digest: &Digest) -> Vec<NodeId> {
        let mut members = [&self.peers[..], &[self.local_id]].concat();
        members.sort_by_cached_key(|member| Digest::of(format!("{digest} {member}").as_bytes()));
        members
    }

    /// Waits until a tracker assigns a source. Returns `None` if no tracker does.
    async fn claim(&self, request: &ClaimRequest) -> Option<(Source, Sender<Reports>)> {
        for tracker in self.trackers(&request.digest).into_iter().take(TRACKERS_MAX) {
            if let Ok(Ok((claim, mut assignment))) = timeout(RESPONSE_TIMEOUT, self.open_claim(tracker, request)).await
                && let Ok(source) = assignment.receive().await
            {
                return Some((source, claim));
            }
        }
        None
    }

    /// Sends a claim to a tracker, which may be this node, and waits for the acknowledgement. Returns the sender for
    /// progress reports, and the receiver of the assigned source.
    async fn open_claim(
        &self,
        tracker: NodeId,
        request: &ClaimRequest,
    ) -> Result<End<Reports, Message<Source>>, Error> {
        let (sender, receiver) = if tracker == self.local_id {
            let (ours, (sender, receiver)) = CLAIM_LAYER.pair();
            // The task ends when the claim is dropped.
            tokio::spawn(self.tracker.serve(self.local_id, sender, receiver));
            ours
        } else {
            CLAIM_LAYER.open(self.dial, tracker).await?
        };

        let claim = sender.send(request).await?;
        let ((), assignment) = receiver.receive().await?;
        Ok((claim, assignment))
    }
}

impl Download<'_> {
    /// Runs `work` and reports its progress and success to the tracker.
    async fn report<E>(&self, mut claim: Sender<Reports>, work: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let reports = async {
            let mut reported = 0;
            loop {
                sleep(REPORT_INTERVAL).await;
                let received = self.received.load(Ordering::Relaxed);

                // After the last byte, the runtime syncs the layer to disk.
                let is_active = received != reported || received == self.blob.size;
                reported = received;
                if is_active && claim.send(&Report::Progress).await.is_err() {
                    return future::pending().await;
                }
            }
        };
        tokio::select! {
            result = work => result?,
            () = reports => {}
        }

        // If the report is lost, the next member finds the layer with a lookup.
        let _ = timeout(RESPONSE_TIMEOUT, claim.send(&Report::Stored)).await;
        Ok(())
    }

    /// Copies the layer from a peer that has it, or else downloads it from its origin. The peers are asked because a
    /// tracker may not know all holders: it forgets them when it restarts, and a new member takes over some layers.
    async fn search_or_pull(
        &self,
        origin: BoxFuture<'_, Result<BlobStream, PullError>>,
        failed: &[NodeId],
    ) -> Result<(), PullError> {
        let site = self.site;
        let digest = &self.blob.digest;

        let peers = site.trackers(digest).into_iter().filter(|peer| *peer != site.local_id && !failed.contains(peer));
        let lookup = |peer| async move {
            let has_layer = transfer::call(site.dial, peer, FIND_LAYER, digest, RESPONSE_TIMEOUT).await;
            has_layer.unwrap_or(false).then_some(peer)
        };
        let lookups: FuturesUnordered<_> = peers.take(LOOKUPS_MAX).map(lookup).collect();
        let holders: Vec<NodeId> = lookups.filter_map(future::ready).take(ATTEMPTS_MAX).collect().await;

        for holder in holders {
            if self.copy(holder).await.is_ok() {
                return Ok(());
            }
        }
        self.write(origin.await?).await
    }

    async fn copy(&self, holder: NodeId) -> Result<(), Error> {
        let copying = async {
            let blob = transfer::request_blob(self.site.dial, holder, READ_LAYER, &self.blob, PEER).await?;
            Ok::<_, Error>(self.write(blob).await?)
        };
        let result = copying.await;

        let layer = &self.blob.digest;
        match &result {
            Ok(()) => info!(%layer, from = %holder, "layer fetched from another node"),
            Err(error) => {
                warn!(%layer, from = %holder, error = error_chain(&**error), "failed to fetch a layer from another node")
            }
        }
        result
    }

    async fn write(&self, blob: BlobStream) -> Result<(), PullError> {
        let received = self.received.clone();
        received.store(0, Ordering::Relaxed);

        let count = move |frame: &bytes::Bytes| _ = received.fetch_add(frame.len() as u64, Ordering::Relaxed);
        (self.store)(blob.inspect_ok(count).boxed()).await
    }
}

#[cfg(test)]
mod tests;
