//! Polls a voter of release 0.2.0 for its report, because it sends one only in response to a frame.

use std::time::Duration;

use net_cluster::channel::Sender;
use net_cluster::{Endpoint, NodeId};
use supervisor::Error;

use crate::handles::Members;

const SMALL_CLUSTER_INTERVAL: Duration = Duration::from_secs(1);
const LARGE_CLUSTER_INTERVAL: Duration = Duration::from_secs(4);

/// Returns at once if the voter runs a later release.
pub(super) async fn poll(
    members: &Members,
    endpoint: &Endpoint,
    voter: NodeId,
    requests: &mut Sender,
) -> Result<(), Error> {
    while endpoint.liveness().is_legacy(voter) {
        let is_large = super::is_large(&members.peers.load());
        clock::tick(if is_large { LARGE_CLUSTER_INTERVAL } else { SMALL_CLUSTER_INTERVAL }).await;
        requests.send(&[]).await?;
    }
    Ok(())
}
