//! Removes a node's networking state from the kernel, when it is shut down or the machine leaves the cluster. Anything
//! that is already gone is ignored.

use std::io;
use std::path::Path;

use ipnet::IpNet;

use crate::dataplane::DataplaneNode;
use crate::netlink::{LOOPBACK, Netlink};
use crate::overlay::OVERLAY_LINK;
use crate::policies::Enforcer;
use crate::services::Nft;
use crate::{PodNetwork, PodNetworkConfig};

/// An arbitrary valid pod MTU.
const MTU: u32 = 1280;

/// Removes pod links and namespaces, the TUN device, routes, DNS addresses and all of mesh's nftables rules. `ranges`
/// are the node's pod CIDRs. `node` is the data plane's saved configuration, if there is one.
///
/// # Errors
/// Attempts every step and returns the first error.
pub async fn remove(node: Option<DataplaneNode>, ranges: Vec<IpNet>, state_dir: &Path) -> io::Result<()> {
    let nft = Nft::default();
    let mut results = vec![
        nft.remove().await.map_err(io::Error::other),
        Enforcer::remove(&nft).await.map_err(io::Error::other),
        crate::netns::run_on_new_thread(|| delete_link(OVERLAY_LINK)),
    ];

    if let Some(node) = node {
        results.push(nft.leave_docker(&node.all_pod_ranges).await.map_err(io::Error::other));
        results.push(crate::netns::run_on_new_thread(|| delete_addresses(&node)));
        results.push(remove_rejecting_routes(&node.all_pod_ranges));
    }

    results.push(dismantle(ranges, state_dir).await);
    results.into_iter().collect()
}

/// Removes the rules, routes and addresses of a data plane that has exited without removing them. Pods stay attached.
/// Does nothing while any data plane runs in this network namespace.
///
/// # Errors
/// Attempts every step and returns the first error.
pub async fn remove_abandoned(node: &DataplaneNode) -> io::Result<()> {
    if Netlink::open()?.link(OVERLAY_LINK)?.is_some() {
        return Ok(());
    }

    let nft = Nft::default();
    let results = [
        nft.remove().await.map_err(io::Error::other),
        Enforcer::remove(&nft).await.map_err(io::Error::other),
        delete_addresses(node),
        remove_rejecting_routes(&node.all_pod_ranges),
    ];
    results.into_iter().collect()
}

/// Removes Mesh's unreachable and blackhole routes within `ranges`, which would hide a LAN with the same addresses.
///
/// # Errors
/// Fails on a netlink error.
pub fn remove_rejecting_routes(ranges: &[IpNet]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let mut routes = netlink.rejecting_routes()?;
    routes.retain(|route| ranges.iter().any(|range| range.contains(&route.to)));

    routes.iter().try_for_each(|route| netlink.delete_route(route))
}

/// Removes the links and namespaces of all pods that are recorded in `state_dir`.
async fn dismantle(ranges: Vec<IpNet>, state_dir: &Path) -> io::Result<()> {
    if !state_dir.exists() {
        return Ok(());
    }

    // The MTU is irrelevant because no pod will be attached.
    let config = PodNetworkConfig { ranges, state_dir: state_dir.to_owned(), mtu: MTU };
    let network = tokio::task::spawn_blocking(move || PodNetwork::open(config)).await.map_err(io::Error::other)?;
    network.map_err(io::Error::other)?.dismantle().await.map_err(io::Error::other)
}

fn delete_link(name: &str) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    match netlink.link(name)? {
        Some(link) => netlink.delete_link(link),
        None => Ok(()),
    }
}

fn delete_addresses(node: &DataplaneNode) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    node.dns.iter().try_for_each(|address| netlink.delete_address(LOOPBACK, *address))
}
