//! Receives routes and certificates from a voter, on a node that does not serve the API.

use std::sync::Arc;
use std::time::Duration;

use membership::NodeId;
use net_cluster::calls::ROUTES;
use net_cluster::{Dial, Protocol};
use supervisor::Error;
use tokio::time::timeout;
use tracing::debug;

use super::wire::RouteUpdate;
use crate::context::{Context, Published};

/// Timeout for each step of the initial sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);

/// Follows each voter in turn until its stream fails. The last received routes stay in effect.
pub(super) async fn run(context: &Context) -> Result<(), Error> {
    for voter in context.nearest_voters() {
        if let Err(error) = follow_voter(context, voter).await {
            debug!(%voter, %error, "the route stream ended");
        }
    }
    Ok(())
}

async fn follow_voter(context: &Context, voter: NodeId) -> Result<(), Error> {
    let mut channel = timeout(SYNC_TIMEOUT, context.endpoint.open(voter, Protocol::Rpc, ROUTES)).await??;
    let mut published = Published::new();
    channel.send(b"{}").await?;
    let mut synced = false;
    loop {
        let frame = match synced {
            true => channel.receive().await?,
            false => timeout(SYNC_TIMEOUT, channel.receive()).await??,
        };
        let update: RouteUpdate = serde_json::from_slice(&frame.ok_or("the voter closed the stream")?)?;
        synced = update.apply(&mut published);
        if synced {
            context.routes.send_replace(Some(Arc::new(published.clone())));
        }
    }
}
