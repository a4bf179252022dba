//! Describes a node for fault injection, whether it runs under `mesh dev` or in a container.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Result, ensure};

/// The information needed to inject faults into a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeHandle {
    /// The node's name.
    pub(crate) name: String,
    /// The IP address that other nodes use to reach it.
    pub(super) address: IpAddr,
    /// The path of its network namespace. The path does not exist while the node is powered off.
    pub(super) namespace: PathBuf,
    /// The path from which it reads [`super::Hooks`].
    pub(super) hooks: PathBuf,
}

/// Fails unless this process runs as root.
pub(super) fn require_root() -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "fault injection changes the nodes' network namespaces: run this command as root"
    );
    Ok(())
}
