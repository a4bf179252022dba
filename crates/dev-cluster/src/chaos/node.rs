//! Describes a node for fault injection, whether it runs under `mesh dev` or in a container.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Result, ensure};

/// The information needed to inject faults into a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeHandle {
    /// The node's name.
    pub(crate) name: String,
    /// The IP address of its interface.
    pub(super) address: IpAddr,
    /// Its site, if the cluster has sites.
    pub(super) site: Option<SiteHandle>,
    /// The path of its network namespace. The path does not exist while the node is powered off.
    pub(super) namespace: PathBuf,
    /// The path from which it reads [`super::Hooks`].
    pub(super) hooks: PathBuf,
}

/// The part of a site that concerns one node.
#[derive(Clone, Debug)]
pub(super) struct SiteHandle {
    /// The path of the network namespace of the router next to the node.
    pub(super) router: PathBuf,
    /// The node's address as other sites see it. Nodes behind one NAT share it.
    pub(super) public_address: IpAddr,
}

impl NodeHandle {
    /// Returns whether a router lies between the two nodes.
    pub(super) fn is_remote(&self, peer: &Self) -> bool {
        self.site.as_ref().zip(peer.site.as_ref()).is_some_and(|(own, other)| own.router != other.router)
    }

    /// Returns the address that `peer` has in this node's packets.
    pub(super) fn address_of(&self, peer: &Self) -> IpAddr {
        peer.site.as_ref().filter(|_| self.is_remote(peer)).map_or(peer.address, |site| site.public_address)
    }
}

/// Fails unless this process runs as root.
pub(super) fn require_root() -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "fault injection changes the nodes' network namespaces: run this command as root"
    );
    Ok(())
}
