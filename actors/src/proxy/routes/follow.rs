//! Receives routes and certificates from a voter, on a node that does not serve the API.

use std::sync::Arc;
use std::time::Duration;

use membership::NodeId;
use net_cluster::calls::ROUTES;
use net_cluster::{Dial, Protocol};
use supervisor::Error;
use tokio::time::timeout;
use tracing::debug;

use super::wire::Told;
use crate::context::Context;
use crate::context::Published;

/// Timeout for each step of the initial sync.
const PATIENCE: Duration = Duration::from_secs(15);

/// Follows each voter in turn until its stream fails. The last received routes stay in effect.
pub(super) async fn run(context: &Context) -> Result<(), Error> {
    let voters: Vec<NodeId> = {
        let members = context.peers.load();
        members.voters().filter(|peer| peer.id != context.id()).map(|peer| peer.id).collect()
    };
    for voter in voters {
        if let Err(error) = hear(context, voter).await {
            debug!(%voter, %error, "the route stream ended");
        }
    }
    Ok(())
}

async fn hear(context: &Context, voter: NodeId) -> Result<(), Error> {
    let mut channel = timeout(PATIENCE, context.endpoint.open(voter, Protocol::Rpc, ROUTES)).await??;
    let mut published = Published::new();
    channel.send(b"{}").await?;
    let mut whole = false;
    loop {
        let frame = match whole {
            true => channel.receive().await?,
            false => timeout(PATIENCE, channel.receive()).await??,
        };
        let told: Told = serde_json::from_slice(&frame.ok_or("the voter closed the stream")?)?;
        whole = told.apply(&mut published);
        if whole {
            context.routes.send_replace(Some(Arc::new(published.clone())));
        }
    }
}
