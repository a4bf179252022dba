//! Stops this machine if another one already runs with its identity, as after cloning a virtual machine (ADR 117).
//!
//! The machine that the cluster reaches at the recorded address keeps the identity. A node searches for that machine
//! before it starts Raft, and again before it changes its recorded address.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use net_cluster::Endpoint;
use net_cluster::duplicate::{Duplicate, Search};
use net_cluster::router::Topology;
use node_base::data_dir::{DUPLICATE, DataDir, DataDirError, MEMBERSHIP, Membership};
use node_base::handles::{LocalNode, Members, Reader};
use tracing::error;

/// The most that a search delays a restart, or the recording of a new address.
const SHORT_SEARCH: Duration = Duration::from_millis(500);

/// The same limit for a start at another address, which is how a clone starts. It allows for a distant witness.
const LONG_SEARCH: Duration = Duration::from_millis(1500);

/// The error of a machine that has the identity of another one.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "another machine was already running as node {name} ({location}), so one of the two is a clone. To add this \
     machine as a new node, delete only {} and run the command from `mesh token create` with `--replace --name \
     NEW-NAME`, which keeps the volumes. If this machine should be {name} instead, shut down the other one, delete {} \
     and start again",
    data_dir.join(MEMBERSHIP).display(),
    data_dir.join(DUPLICATE).display()
)]
pub struct DuplicateError {
    name: String,
    /// Where the other machine was found.
    location: String,
    data_dir: PathBuf,
}

/// Returns the error with which this data directory was rejected before, if it was.
pub fn earlier_rejection(data_dir: &DataDir, name: &str) -> Result<Option<DuplicateError>, DataDirError> {
    let Some(marker) = data_dir.read(DUPLICATE)? else { return Ok(None) };

    let location = String::from_utf8_lossy(&marker).into_owned();
    Ok(Some(DuplicateError { name: name.into(), location, data_dir: data_dir.path("") }))
}

/// Marks the data directory as a duplicate's, and returns the error to exit with. Without the marker, a service manager
/// would retry until the other machine reboots, and this one would then take over with stale volumes.
pub fn reject(data_dir: &DataDir, name: &str, duplicate: &Duplicate) -> DuplicateError {
    let location = duplicate.to_string();
    if let Err(error) = data_dir.write(DUPLICATE, location.as_bytes()) {
        error!(%error, "failed to mark this machine as a duplicate; do not restart it while the other one is down");
    }

    DuplicateError { name: name.into(), location, data_dir: data_dir.path("") }
}

/// Searches for a duplicate before the endpoint has contacted any member.
pub async fn find_at_start(
    endpoint: &Endpoint,
    listen: SocketAddr,
    membership: &Membership,
    topology: &Topology,
) -> Option<Duplicate> {
    let recorded = &membership.members.iter().find(|member| member.id == endpoint.id())?.addresses;
    let time_limit = start_time_limit(listen, recorded, net_cluster::host::is_local);
    endpoint.find_duplicate(Search { recorded, topology, is_announced: false, time_limit }).await
}

/// Searches for a duplicate before this node replaces the `recorded` control addresses.
pub(crate) async fn find_before_move(
    node: &LocalNode,
    members: &Members,
    endpoint: &Endpoint,
    recorded: &[SocketAddr],
) -> Option<Duplicate> {
    let feed = members.feed.get()?;
    let topology = node.joined_network.control(&feed, members.local_id, &node.config.relay);

    let search = Search { recorded, topology: &topology, is_announced: true, time_limit: SHORT_SEARCH };
    endpoint.find_duplicate(search).await
}

/// Returns how long to search at a start: briefly if this node listens at one of its `recorded` addresses, and longer
/// otherwise.
fn start_time_limit(listen: SocketAddr, recorded: &[SocketAddr], is_local: impl Fn(IpAddr) -> bool) -> Duration {
    let listens_at = |address: &SocketAddr| {
        let has_ip = if listen.ip().is_unspecified() { is_local(address.ip()) } else { listen.ip() == address.ip() };
        has_ip && listen.port() == address.port()
    };

    if recorded.iter().any(listens_at) { SHORT_SEARCH } else { LONG_SEARCH }
}

/// Returns once this running node has given way to another machine with its identity.
pub async fn wait_for_rejection(node: &LocalNode, duplicate: &Reader<Option<Duplicate>>) -> DuplicateError {
    let mut changes = duplicate.subscribe();
    let duplicate = changes.wait_for(Option::is_some).await.ok().and_then(|duplicate| duplicate.clone());
    // The reader keeps the channel open.
    let Some(duplicate) = duplicate else { return std::future::pending().await };

    reject(&node.data_dir, &node.name, &duplicate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_longer_only_at_a_new_address() {
        let cases = [
            ("0.0.0.0:7443", "10.0.0.1:7443", SHORT_SEARCH),
            ("10.0.0.1:7443", "10.0.0.1:7443", SHORT_SEARCH),
            ("0.0.0.0:7443", "10.0.0.2:7443", LONG_SEARCH),
            ("0.0.0.0:8443", "10.0.0.1:7443", LONG_SEARCH),
            ("10.0.0.3:7443", "10.0.0.1:7443", LONG_SEARCH),
        ];
        for (listen, recorded, expected) in cases {
            let is_local = |ip| ip == IpAddr::from([10, 0, 0, 1]);
            let limit = start_time_limit(listen.parse().unwrap(), &[recorded.parse().unwrap()], is_local);
            assert_eq!(limit, expected, "{listen} {recorded}");
        }
    }
}
