//! Keeps the blobs of all pushed images on every voter and standby, and removes those that are no longer needed.

use std::time::Duration;

use container_runtime::pushed::{Blob, Digest};
use futures::future::{BoxFuture, join_all};
use membership_core::Role;
use net_cluster::rpc::Handlers;
use net_cluster::{NodeId, declare_calls};
use rand::seq::SliceRandom;
use store::{Freshness, Guard, Op, Storage, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::Handles;
use super::blobs::{BlobError, BlobStore};
use super::peers::{Peers, is_replica};
use super::records;
use super::transfer::{self, BlobFrames, Message, ONLY_SOURCE};

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(60);

/// The retry delay while this node's state is behind the membership feed.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);

/// Time limit for copying the blobs of a push, and for one run of the actor.
pub(crate) const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Timeout for a voter to check which blobs it has.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum workers that one run queries for a blob that no voter has. A worker may be a former voter.
const WORKERS_MAX: usize = 32;

/// Held while a blob is copied, so that a push and the actor do not both copy it.
static COPYING: Mutex<()> = Mutex::const_new(());

/// A blob that no source delivered.
#[derive(Debug, thiserror::Error)]
#[error("no reachable voter has blob {0}; push the image again")]
struct BlobUnavailable(Digest);

/// Returns the supervision settings for [`Replication`].
pub fn rules() -> Rules<()> {
    Rules { name: "pushed-images", deadline: COPY_TIMEOUT, resync: Some((PERIOD, vec![()])) }
}

declare_calls! {
    /// Reads a blob of a pushed image.
    pub(crate) READ_PUSHED = Rpc 0x036 for Members: Message<Digest> => BlobFrames;

    /// Returns whether the callee has the blobs of all pushed images.
    PUSHED_COMPLETE = Rpc 0x037 for Members: Message<()> => Message<bool>;

    /// Returns the blobs of a push that the callee lacks.
    pub(crate) MISSING_BLOBS = Rpc 0x220 for Voters: Message<Vec<Blob>> => Message<Vec<Blob>>;

    /// Makes the callee copy the blobs of a push from other members. Returns the error, if any.
    pub(crate) COPY_BLOBS = Rpc 0x221 for Voters: Message<Vec<Blob>> => Message<Option<String>>;
}

/// Serves the blobs of pushed images to other members.
pub fn register(handles: Handles, handlers: &Handlers) {
    handlers.stream(READ_PUSHED, handles.node.clone(), |node, _, sender, mut receiver| async move {
        let digest = receiver.receive().await?;
        transfer::send_blob(sender, BlobStore::of(&node).read(&digest).await?).await
    });

    handlers.unary(PUSHED_COMPLETE, handles.clone(), |handles, _, ()| async move {
        let blobs = records::all_blobs(&handles.store.raft.read(Freshness::Linearizable).await?);
        Ok(BlobStore::of(&handles.node).missing(blobs).await?.is_empty())
    });

    handlers.unary(MISSING_BLOBS, handles.node.clone(), |node, _, blobs| async move {
        Ok(BlobStore::of(&node).reserve(blobs).await?)
    });

    handlers.unary(COPY_BLOBS, handles, |handles, _, blobs| async move {
        Ok(copy_all(&handles, blobs).await.err().map(|error| error.to_string()))
    });
}

/// Stores the blobs that this node lacks, from the other voters and standbys.
pub(crate) async fn copy_all(handles: &Handles, blobs: Vec<Blob>) -> Result<(), Error> {
    for blob in BlobStore::of(&handles.node).reserve(blobs).await? {
        copy(handles, &blob, &Peers::of(&handles.members).replicas()).await?;
    }
    Ok(())
}

/// Stores a blob from the first of `sources` that delivers it.
async fn copy(handles: &Handles, blob: &Blob, sources: &[NodeId]) -> Result<(), Error> {
    let _guard = COPYING.lock().await;
    let store = BlobStore::of(&handles.node);
    if store.missing(vec![blob.clone()]).await?.is_empty() {
        return Ok(());
    }

    for node in sources {
        let request = transfer::request_blob(&handles.endpoint, *node, READ_PUSHED, blob, ONLY_SOURCE);
        let Ok(content) = request.await else { continue };
        match store.write(blob, content).await {
            Err(error @ (BlobError::Mismatch(_) | BlobError::Interrupted(_))) => {
                warn!(from = %node, %error, "failed to copy a blob of a pushed image");
            }
            stored => return Ok(stored?),
        }
    }

    Err(BlobUnavailable(blob.digest.clone()).into())
}

/// The actor that makes this node's blobs match the image records.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Replication {
    pub handles: Handles,
}

impl Replication {
    /// On a voter or standby, removes unused blobs and copies missing ones. On a worker, deletes the local copy once
    /// every voter has all blobs.
    async fn sync(&self) -> Result<Next, Error> {
        let view = self.handles.store.view().await?;
        let store = BlobStore::of(&self.handles.node);
        if view.count(records::PREFIX, None) == 0 && !store.exists() {
            return Ok(Next::Done);
        }

        let peers = Peers::of(&self.handles.members);
        let Some(role) = peers.role else { return Ok(Next::Done) };
        if !is_replica(role) {
            if store.exists() && self.are_voters_complete(&peers).await {
                store.clear().await?;
                info!("removed this node's copy of the pushed images, because every voter has them");
            }
            return Ok(Next::Done);
        }

        // An older state could lack records, and their blobs would be removed.
        if self.handles.members.feed.borrow().as_ref().is_some_and(|feed| view.revision() < feed.revision) {
            return Ok(Next::After(CATCH_UP_DELAY));
        }

        self.remove_orphans(&view).await?;
        let blobs = records::all_blobs(&view);

        // Copying can take an hour, and a view keeps old records in memory.
        drop(view);
        store.remove_unused(&blobs).await?;
        self.copy_missing(&peers, store.missing(blobs).await?).await;
        Ok(Next::Done)
    }

    /// On the leader, deletes the records of namespaces that no longer exist.
    async fn remove_orphans(&self, view: &View) -> Result<(), Error> {
        let Some(term) = self.handles.store.leading() else { return Ok(()) };

        let mut guards = Vec::new();
        let mut ops = Vec::new();
        for orphan in view.range(records::PREFIX, None).filter(|record| records::decode(view, record).is_none()) {
            guards.push(Guard::Unchanged(orphan.key.clone(), orphan.modified));
            ops.push(Op::Delete(orphan.key.clone()));
        }
        if ops.is_empty() {
            return Ok(());
        }

        guards.push(Guard::Term(term));
        self.handles.store.write(guards, ops).await
    }

    /// Copies the blobs from the other replicas, or from a sample of the workers until one blob is not found. Failures
    /// are only logged, because the next run retries.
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

        let mut failures = 0;
        let mut last_error = None;
        for blob in &missing {
            let sources = [&peers.replicas()[..], &workers].concat();
            if let Err(error) = copy(&self.handles, blob, &sources).await {
                workers.clear();
                failures += 1;
                last_error = Some(error);
            }
        }

        if let Some(error) = last_error {
            warn!(blobs = failures, %error, "this node lacks blobs of pushed images");
        }
    }

    /// Returns whether every voter has every blob, so that a former voter's copy is not needed.
    async fn are_voters_complete(&self, peers: &Peers) -> bool {
        let check = |voter| transfer::call(&self.handles.endpoint, voter, PUSHED_COMPLETE, &(), CHECK_TIMEOUT);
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
