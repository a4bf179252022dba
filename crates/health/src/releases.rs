//! Finds the members whose release is too old.

use std::collections::BTreeSet;

use futures::future::join_all;
use membership_core::{NodeId, features};
use net_cluster::Endpoint;
use node_base::handles::Members;
use rand::seq::SliceRandom;
use tokio::time::timeout;

use super::PROBE_TIMEOUT;

/// Maximum number of handshakes in one round.
const CHECKED_MAX: usize = 32;

/// Checks the members that have not reported a supported feature level, and returns the outdated ones. Sends nothing
/// unless a release was skipped.
pub(super) async fn find_outdated(members: &Members, endpoint: &Endpoint) -> BTreeSet<NodeId> {
    let outdated = endpoint.outdated().current();
    let Some(feed) = members.feed.get() else { return outdated };

    let is_suspect = |id: &NodeId| outdated.contains(id) || !feed.supports(*id, features::OLDEST_PEER);
    let mut suspects: Vec<NodeId> = feed.members.iter().map(|member| member.id).filter(is_suspect).collect();
    suspects.retain(|id| endpoint.outdated().is_watched(*id));
    suspects.shuffle(&mut rand::rng());
    suspects.truncate(CHECKED_MAX);

    let checks: Vec<_> = suspects.into_iter().map(|id| timeout(PROBE_TIMEOUT, endpoint.check_release(id))).collect();
    join_all(checks).await;

    endpoint.outdated().current()
}
