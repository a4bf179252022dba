//! Keeps the blobs of all pushed images on every voter and standby, and removes those that are no longer needed.

use std::sync::Arc;
use std::time::Duration;

use container_runtime::pushed::{Blob, Digest};
use futures::future::{BoxFuture, join_all};
use membership::Role;
use net_cluster::calls::{COPY_BLOBS, MISSING_BLOBS, PUSHED_COMPLETE, READ_PUSHED};
use net_cluster::{Channel, Method, NodeId};
use rand::seq::SliceRandom;
use store::{Freshness, Guard, Op, Storage, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::blobs::{BlobError, BlobStore};
use super::peers::{Peers, is_replica};
use super::records;
use super::transfer::{self, ONLY_SOURCE};
use crate::context::Context;

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(60);

/// The retry delay while this node's state is behind the membership feed.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);

/// Time limit for copying the blobs of a push, and for one run of the actor.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Timeout for a voter to check which blobs it has.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum workers that one run queries for a blob that no voter has. A worker may be a former voter.
const WORKERS_MAX: usize = 32;

/// Held while a blob is copied, so that a push and the actor do not both copy it.
static COPYING: Mutex<()> = Mutex::const_new(());

/// Returns the supervision settings for [`Replication`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "pushed-images", deadline: COPY_TIMEOUT, resync: Some((PERIOD, vec![()])) }
}

/// Handles the calls about this node's blobs.
pub(super) async fn serve(context: &Context, method: Method, mut channel: Channel) -> Result<(), Error> {
    let store = BlobStore::of(context);
    match method {
        READ_PUSHED => {
            let digest: Digest = transfer::receive(&mut channel).await?;
            transfer::send_blob(channel, store.read(&digest).await?).await
        }
        PUSHED_COMPLETE => {
            transfer::receive::<()>(&mut channel).await?;
            let blobs = records::all_blobs(&context.raft.read(Freshness::Linearizable).await?);
            transfer::finish(&mut channel, &store.missing(blobs).await?.is_empty()).await
        }
        MISSING_BLOBS => {
            let missing = store.reserve(transfer::receive(&mut channel).await?).await?;
            transfer::finish(&mut channel, &missing).await
        }
        COPY_BLOBS => {
            let copied = copy_all(context, transfer::receive(&mut channel).await?).await;
            transfer::finish(&mut channel, &copied.err().map(|error| error.to_string())).await
        }
        _ => Err("unknown method".into()),
    }
}

/// Stores the blobs that this node lacks, from the other voters and standbys.
pub(super) async fn copy_all(context: &Context, blobs: Vec<Blob>) -> Result<(), Error> {
    for blob in BlobStore::of(context).reserve(blobs).await? {
        copy(context, &blob, &Peers::of(context).replicas()).await?;
    }
    Ok(())
}

/// Stores a blob from the first of `sources` that delivers it.
async fn copy(context: &Context, blob: &Blob, sources: &[NodeId]) -> Result<(), Error> {
    let (_guard, store) = (COPYING.lock().await, BlobStore::of(context));
    if store.missing(vec![blob.clone()]).await?.is_empty() {
        return Ok(());
    }
    for node in sources {
        let request = transfer::request_blob(&context.endpoint, (*node, READ_PUSHED), blob, ONLY_SOURCE);
        let Ok(content) = request.await else { continue };
        match store.write(blob, content).await {
            Err(error @ (BlobError::Mismatch(_) | BlobError::Interrupted(_))) => {
                warn!(from = %node, %error, "failed to copy a blob of a pushed image");
            }
            stored => return Ok(stored?),
        }
    }
    Err(format!("no reachable voter has blob {}; push the image again", blob.digest).into())
}

/// The actor that makes this node's blobs match the image records.
pub(crate) struct Replication(pub(crate) Arc<Context>);

impl Replication {
    async fn sync(&self) -> Result<Next, Error> {
        let (context, view) = (&self.0, self.0.view().await?);
        let store = BlobStore::of(context);
        if view.count(records::PREFIX, None) == 0 && !store.exists() {
            return Ok(Next::Done);
        }
        let peers = Peers::of(context);
        match peers.role.map(is_replica) {
            // An older state could lack records, and their blobs would be removed.
            Some(true) if context.feed.borrow().as_ref().is_some_and(|feed| view.revision() < feed.revision) => {
                return Ok(Next::After(CATCH_UP_DELAY));
            }
            Some(true) => {
                self.remove_orphans(&view).await?;
                let blobs = records::all_blobs(&view);
                drop(view);
                store.remove_unused(&blobs).await?;
                self.copy_missing(&peers, store.missing(blobs).await?).await;
            }
            Some(false) if store.exists() && self.are_voters_complete(&peers).await => {
                store.clear().await?;
                info!("removed this node's copy of the pushed images, because every voter has them");
            }
            _ => {}
        }
        Ok(Next::Done)
    }

    /// On the leader, deletes the records of namespaces that no longer exist.
    async fn remove_orphans(&self, view: &View) -> Result<(), Error> {
        let Some(term) = self.0.leading() else { return Ok(()) };
        let orphans = view.range(records::PREFIX, None).filter(|record| records::decode(view, record).is_none());
        let delete = |record: &Arc<store::Record>| {
            (Guard::Unchanged(record.key.clone(), record.modified), Op::Delete(record.key.clone()))
        };
        let (mut guards, ops): (Vec<_>, Vec<_>) = orphans.map(delete).unzip();
        guards.push(Guard::Term(term));
        if ops.is_empty() { Ok(()) } else { self.0.write(guards, ops).await }
    }

    async fn copy_missing(&self, peers: &Peers, mut missing: Vec<Blob>) {
        // A node that has just started reaches no member yet. The actor runs again when it does.
        if peers.voter_count > 1 && peers.replicas().is_empty() {
            return;
        }
        // The order is random, so that later runs reach other workers with other blobs.
        let mut workers = peers.with_role(Role::Worker);
        workers.shuffle(&mut rand::rng());
        workers.truncate(WORKERS_MAX);
        missing.shuffle(&mut rand::rng());
        let (mut failures, mut last_error) = (0, None);
        for blob in &missing {
            if let Err(error) = copy(&self.0, blob, &[&peers.replicas()[..], &workers].concat()).await {
                workers.clear();
                (failures, last_error) = (failures + 1, Some(error));
            }
        }
        if let Some(error) = last_error {
            warn!(blobs = failures, %error, "this node lacks blobs of pushed images");
        }
    }

    /// Returns whether every voter has every blob, so that a former voter's copy is not needed.
    async fn are_voters_complete(&self, peers: &Peers) -> bool {
        let check = |voter| transfer::call(&self.0.endpoint, (voter, PUSHED_COMPLETE), &(), CHECK_TIMEOUT);
        let responses: Vec<Result<bool, Error>> = join_all(peers.with_role(Role::Voter).into_iter().map(check)).await;
        responses.iter().filter(|response| matches!(response, Ok(true))).count() == peers.voter_count
    }
}

impl Work for Replication {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
