//! Receives routes and certificates from a voter, on a node that does not serve the API.

use std::sync::Arc;
use std::time::Duration;

use membership::NodeId;
use net_cluster::calls::ROUTES;
use net_cluster::{Dial, Endpoint, Protocol};
use supervisor::Error;
use tokio::time::timeout;
use tracing::debug;

use super::RoutesSender;
use super::wire::RouteUpdate;
use crate::handles::{Members, Published};

/// Timeout for each step of the initial sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct Follower {
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
}

impl Follower {
    /// Follows each voter in turn until its stream fails. The last received routes stay in effect.
    pub(super) async fn run(&self, routes: &RoutesSender) -> Result<(), Error> {
        for voter in self.members.nearest_voters(&self.endpoint) {
            if let Err(error) = self.follow_voter(voter, routes).await {
                debug!(%voter, %error, "the route stream ended");
            }
        }
        Ok(())
    }

    async fn follow_voter(&self, voter: NodeId, routes: &RoutesSender) -> Result<(), Error> {
        let mut channel = timeout(SYNC_TIMEOUT, self.endpoint.open(voter, Protocol::Rpc, ROUTES)).await??;
        channel.send(b"{}").await?;

        let mut published = Published::new();
        let mut synced = false;
        loop {
            let frame =
                if synced { channel.receive().await? } else { timeout(SYNC_TIMEOUT, channel.receive()).await?? };
            let update: RouteUpdate = serde_json::from_slice(&frame.ok_or("the voter closed the stream")?)?;

            synced = update.apply(&mut published);
            if synced {
                routes.send_replace(Some(Arc::new(published.clone())));
            }
        }
    }
}
