//! Warns about members that this node reaches only through a third, although no NAT separates them.

use std::collections::BTreeMap;

use dataplane::paths;
use membership_core::NodeId;
use net_cluster::Endpoint;
use net_cluster::router::{Path, Via};
use node_base::handles::problems::Problem;
use tokio::time::timeout;

use super::{HealthList, PROBE_TIMEOUT, name_some};

/// Returns up to one warning for each kind of traffic, because a firewall may block only one of the two ports.
pub(crate) async fn check(health: &HealthList, endpoint: &Endpoint) -> Vec<Problem> {
    let control_paths = endpoint.router().paths();
    let pod_paths = timeout(PROBE_TIMEOUT, paths::pods(&health.node.config)).await.unwrap_or_default();

    let Some(feed) = health.members.feed.get() else { return Vec::new() };
    let Some(local) = feed.member(health.members.local_id) else { return Vec::new() };
    let kinds = [
        ("control traffic", control_paths, local.addresses.first().copied()),
        ("pod traffic", pod_paths, local.pods_endpoints().first().copied()),
    ];

    let mut problems = Vec::new();
    for (traffic, paths, address) in kinds {
        let peers = relayed(&paths).filter(|peer| !endpoint.router().separates(*peer));
        let mut names: Vec<&str> = peers.filter_map(|peer| Some(feed.member(peer)?.name.as_str())).collect();
        if names.is_empty() {
            continue;
        }
        names.sort_unstable();

        let port = address.map_or(0, |address| address.port());
        let message = format!("{traffic} between {} and {} is relayed by another node", local.name, name_some(&names));
        let fix = format!("repair the network between these nodes, and allow UDP port {port} in both directions");
        problems.push(Problem::warn("paths", message, fix).about(traffic));
    }
    problems
}

/// Returns the members with a working path through a relay.
fn relayed(paths: &BTreeMap<NodeId, Path>) -> impl Iterator<Item = NodeId> {
    let is_relayed = |path: &Path| matches!(path.via, Via::Relay(_)) && path.round_trip.is_some();
    paths.iter().filter(move |(_, path)| is_relayed(path)).map(|(peer, _)| *peer)
}
