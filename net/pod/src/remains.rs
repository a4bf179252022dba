//! What a node's network is in the kernel, taken away with nobody running: for a machine that is to be no node any more.
//! Main function: [`remove`]. A data plane that runs takes away its own part; what is gone already is as good.

use std::{io, path::Path};

use ipnet::IpNet;

use crate::{
    PodNetwork, PodNetworkConfig,
    dataplane::NodeFacts,
    netlink::{LOOPBACK, Netlink},
    overlay::OVERLAY_LINK,
    policies::Enforcer,
    services::Nft,
};

/// Of any pod.
const MTU: u32 = 1280;

/// Removes pods' links and namespaces, the tunnels' device, routes, the addresses of DNS, and every rule of the packet filter. `ranges`
/// are the node's pods'; `node` is what its data plane was told, if it wrote that down.
///
/// # Errors
/// The first that the kernel refuses; all else was tried.
pub async fn remove(node: Option<NodeFacts>, ranges: Vec<IpNet>, state_dir: &Path) -> io::Result<()> {
    let nft = Nft::default();
    let mut ends = vec![
        nft.remove().await.map_err(io::Error::other),
        Enforcer::remove(&nft).await.map_err(io::Error::other),
        crate::netns::apart(|| delete_link(OVERLAY_LINK)),
    ];
    if let Some(node) = node {
        ends.push(nft.leave_docker(&node.all_pod_ranges).await.map_err(io::Error::other));
        ends.push(crate::netns::apart(|| delete_addresses(&node)));
    }
    ends.push(dismantle(ranges, state_dir).await);
    ends.into_iter().collect()
}

async fn dismantle(ranges: Vec<IpNet>, state_dir: &Path) -> io::Result<()> {
    if !state_dir.exists() {
        return Ok(());
    }
    // Nothing is attached to it any more.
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

fn delete_addresses(node: &NodeFacts) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    node.dns.iter().try_for_each(|address| netlink.delete_address(LOOPBACK, *address))
}
