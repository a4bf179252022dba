//! Tells the members of a site where to fetch a layer. One member at a time is sent to the layer's origin, and the
//! others wait for it. Each member that has the layer then serves a few more, so a rollout spreads as a tree.
//!
//! The state is only a hint and is not persisted. The tracker sees no layer data.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use container_runtime::pushed::Digest;
use net_cluster::rpc::{CallError, Handlers, Many, Receiver, Sender, Then};
use net_cluster::{NodeId, declare_calls};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::transfer::Message;

/// Maximum layers that are remembered. The least recently claimed one is forgotten first.
const LAYERS_MAX: usize = 1024;

/// Maximum holders that are remembered for a layer.
const HOLDERS_MAX: usize = 64;

/// Maximum members that fetch a layer from one holder at once.
const FAN_OUT: usize = 4;

/// Maximum open claims. Further members use the next tracker.
const CLAIMS_MAX: usize = 4096;

/// A member that reports no progress for this long loses its source to the next one.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(15);

/// This process's tracker.
pub(crate) static TRACKER: LazyLock<Tracker> = LazyLock::new(Tracker::default);

declare_calls! {
    /// Requests a source for a layer, and holds that source while the caller reports progress.
    pub(crate) CLAIM_LAYER = Rpc 0x032 for Members: Claim => Assignment;
}

type Claim = Then<Message<ClaimRequest>, Reports>;
pub(crate) type Reports = Many<Message<Report>>;

/// An immediate acknowledgement, and then a source when one is free.
type Assignment = Then<Message<()>, Message<Source>>;

/// The first frame of a claim. Sent as JSON, which may gain fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClaimRequest {
    pub(super) digest: Digest,
    /// Holders that did not deliver the layer to the caller.
    pub(super) failed: Vec<NodeId>,
}

/// Where to fetch a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Source {
    /// The registry, or the voters for a pushed image.
    Origin,
    /// A member that has the layer.
    Holder(NodeId),
}

/// A report from a member that has been given a source.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Report {
    Progress,
    Stored,
}

pub(crate) struct Tracker {
    layers: Mutex<BTreeMap<Digest, Layer>>,
    claims: Semaphore,
}

struct Layer {
    /// Members that have the layer, each with the number of members that are fetching from it.
    holders: BTreeMap<NodeId, usize>,
    is_origin_in_use: bool,
    /// Notified when a source may have become available.
    released: watch::Sender<()>,
    claimed_at: Instant,
}

/// The use of a source. Dropping it releases the source.
struct Grant<'a> {
    tracker: &'a Tracker,
    digest: &'a Digest,
    source: Source,
    /// The member, once it has stored the layer.
    new_holder: Option<NodeId>,
}

impl Default for Tracker {
    fn default() -> Self {
        Self { layers: Mutex::default(), claims: Semaphore::new(CLAIMS_MAX) }
    }
}

impl Tracker {
    pub(super) fn register(&'static self, handlers: &Handlers) {
        handlers.stream(CLAIM_LAYER, self, Self::serve);
    }

    /// Serves one claim: acknowledges it, waits for a free source, and reserves that source until the caller has stored
    /// the layer, stalls or leaves.
    pub(super) async fn serve(
        &self,
        caller: NodeId,
        sender: Sender<Assignment>,
        receiver: Receiver<Claim>,
    ) -> Result<(), Error> {
        let _permit = self.claims.try_acquire()?;
        let (request, mut reports) = timeout(PROGRESS_TIMEOUT, receiver.receive()).await??;
        let mut sender = sender.send(&()).await?;

        let mut grant = tokio::select! {
            grant = self.grant(caller, &request) => grant,
            // The caller stopped waiting.
            _ = reports.receive() => return Ok(()),
        };
        sender.send(&grant.source).await?;

        // Every report restarts the timeout. The loop ends with `Report::Stored`.
        while let Report::Progress = timeout(PROGRESS_TIMEOUT, reports.receive()).await??.ok_or(CallError::Closed)? {}
        grant.new_holder = Some(caller);
        Ok(())
    }

    /// Waits until a source is free, and takes it. The caller and the holders that have failed it no longer count as
    /// holders.
    async fn grant<'a>(&'a self, caller: NodeId, request: &'a ClaimRequest) -> Grant<'a> {
        loop {
            let mut released = {
                let mut layers = self.layers.lock();
                let layer = entry(&mut layers, &request.digest);
                layer.holders.retain(|holder, _| *holder != caller && !request.failed.contains(holder));
                if let Some(source) = layer.take_source() {
                    return Grant { tracker: self, digest: &request.digest, source, new_holder: None };
                }
                layer.released.subscribe()
            };

            // An error means that the layer was forgotten. The next iteration adds it again.
            let _ = released.changed().await;
        }
    }
}

/// Returns a layer's state, and makes room for it if it is new. Layers in use are bounded by [`CLAIMS_MAX`].
fn entry<'a>(layers: &'a mut BTreeMap<Digest, Layer>, digest: &Digest) -> &'a mut Layer {
    if layers.len() >= LAYERS_MAX && !layers.contains_key(digest) {
        let idle = layers.iter().filter(|(_, layer)| layer.is_idle());
        if let Some(oldest) = idle.min_by_key(|(_, layer)| layer.claimed_at).map(|(digest, _)| digest.clone()) {
            layers.remove(&oldest);
        }
    }

    let claimed_at = Instant::now();
    let new =
        || Layer { holders: BTreeMap::new(), is_origin_in_use: false, released: watch::Sender::new(()), claimed_at };
    let layer = layers.entry(digest.clone()).or_insert_with(new);
    layer.claimed_at = claimed_at;
    layer
}

impl Layer {
    /// Takes the least busy holder, or the origin if there is no holder. Returns `None` if the caller must wait.
    fn take_source(&mut self) -> Option<Source> {
        let Some((holder, readers)) = self.holders.iter_mut().min_by_key(|(_, readers)| **readers) else {
            if self.is_origin_in_use {
                return None;
            }
            self.is_origin_in_use = true;
            return Some(Source::Origin);
        };

        if *readers >= FAN_OUT {
            return None;
        }
        *readers += 1;
        Some(Source::Holder(*holder))
    }

    fn is_idle(&self) -> bool {
        !self.is_origin_in_use && self.holders.values().all(|readers| *readers == 0)
    }
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        let mut layers = self.tracker.layers.lock();
        let Some(layer) = layers.get_mut(self.digest) else { return };

        match self.source {
            Source::Origin => layer.is_origin_in_use = false,
            Source::Holder(holder) => {
                if let Some(readers) = layer.holders.get_mut(&holder) {
                    *readers = readers.saturating_sub(1);
                }
            }
        }

        if let Some(holder) = self.new_holder
            && layer.holders.len() < HOLDERS_MAX
        {
            layer.holders.entry(holder).or_default();
        }
        layer.released.send_replace(());
    }
}
