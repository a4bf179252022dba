//! Receives routes and certificates from a voter, on a node that does not serve the API.

use std::sync::Arc;
use std::time::Duration;

use membership_core::NodeId;
use net_cluster::Endpoint;
use node_base::handles::{Members, Published};
use supervisor::Error;
use tokio::time::timeout;
use tracing::debug;

use super::RoutesSender;
use super::wire::{ROUTES, RoutesRequest};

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
        let (sender, mut updates) = timeout(SYNC_TIMEOUT, ROUTES.open(&self.endpoint, voter)).await??;
        let _subscription = sender.send(&RoutesRequest {}).await?;

        let mut published = Published::new();
        let mut synced = false;
        loop {
            let update =
                if synced { updates.receive().await? } else { timeout(SYNC_TIMEOUT, updates.receive()).await?? };
            let update = update.ok_or("the voter closed the stream")?;

            // One change can span several frames. Publishing in between could serve a route without its certificate.
            synced = update.apply(&mut published);
            if synced {
                routes.send_replace(Some(Arc::new(published.clone())));
            }
        }
    }
}
