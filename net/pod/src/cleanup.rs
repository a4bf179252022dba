//! Removes a node's networking state from the kernel while mesh is not running, when the machine leaves the cluster. A
//! running data plane removes its own state. Anything that is already gone is ignored.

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
    }
    results.push(dismantle(ranges, state_dir).await);
    results.into_iter().collect()
}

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
