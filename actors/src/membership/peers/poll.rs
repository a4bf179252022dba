//! Long-polls the voters for the membership feed.

use std::time::Duration;

use net_cluster::rpc::CallError;
use net_cluster::{Endpoint, NodeId};
use node_base::handles::Members;
use node_base::handles::feed::Feed;
use store::Revision;
use tokio::time::timeout;
use tracing::debug;

use crate::membership::feed_server::{LONG_POLL_TIMEOUT, MEMBERS, MEMBERS_SINCE};

/// Timeout of one request, covering the long poll and a slow network.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(65);

const _: () = assert!(LONG_POLL_TIMEOUT.as_secs() < REQUEST_TIMEOUT.as_secs());

/// Why no voter provided the feed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PollError {
    #[error("no voter is known")]
    NoVoter,
    #[error("{0} does not know about the recovery yet")]
    BeforeRecovery(NodeId),
    #[error("{0} is behind this node")]
    Behind(NodeId),
    #[error("{0} did not respond")]
    Timeout(NodeId),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// One poll for the changes after a revision.
pub(super) struct Poll<'a> {
    pub(super) members: &'a Members,
    pub(super) endpoint: &'a Endpoint,
    /// Zero asks for the whole feed at once.
    pub(super) after: Revision,
    /// A node with a log of its own never takes a feed that is older than that.
    pub(super) holds_log: bool,
}

impl Poll<'_> {
    /// Queries the voters in turn until one returns a feed that is not older than the known one.
    pub(super) async fn run(&self) -> Result<Feed, PollError> {
        let known = self.members.feed.get();
        let voters = self.members.nearest_voters(self.endpoint);
        let mut voters_behind = 0;
        let mut last_error = PollError::NoVoter;

        for voter in voters.iter().copied() {
            last_error = match self.request(voter, known.as_deref()).await {
                Ok(feed) => match check_age(voter, &feed, known.as_deref()) {
                    Ok(()) => return Ok(feed),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            debug!(%voter, error = %last_error, "failed to fetch the membership feed");

            // One voter may lag behind gossip. If a majority does, its disks were rolled back, and it is right.
            voters_behind += usize::from(matches!(last_error, PollError::Behind(_)));
            if !self.holds_log && voters_behind * 2 > voters.len() {
                return self.request(voter, None).await;
            }
        }
        Err(last_error)
    }

    /// Requests an update of `base`, or the whole feed if there is no base or an update was missed.
    async fn request(&self, voter: NodeId, base: Option<&Feed>) -> Result<Feed, PollError> {
        let request = async {
            if self.after > Revision(0)
                && let Some(base) = base
                && let Some(feed) = MEMBERS_SINCE.call(self.endpoint, voter, &self.after).await?.apply_to(base)
            {
                return Ok(feed);
            }
            MEMBERS.call(self.endpoint, voter, &Revision(0)).await
        };

        Ok(timeout(REQUEST_TIMEOUT, request).await.map_err(|_| PollError::Timeout(voter))??)
    }
}

fn check_age(voter: NodeId, feed: &Feed, known: Option<&Feed>) -> Result<(), PollError> {
    let Some(known) = known else { return Ok(()) };

    if feed.incarnation < known.incarnation {
        return Err(PollError::BeforeRecovery(voter));
    }
    if feed.incarnation == known.incarnation && feed.revision < known.revision {
        return Err(PollError::Behind(voter));
    }
    Ok(())
}
