//! Starts nodes on loopback, without pods, and waits for them.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Launch, Node, eventually, named};

/// Timeout for a quorum change, for a busy machine.
pub(crate) const QUORUM_LIMIT: Duration = Duration::from_secs(60);

/// Returns a stopped node without data. An earlier node with this number must have been dropped.
pub(crate) fn fresh(dir: &Path, number: u16) -> Result<Node> {
    let node = Node::new(dir, &format!("n{number}"))?;

    // The marker file next to the data directory would prevent bootstrapping a new cluster here.
    let _ = std::fs::remove_file(node.dir.with_extension("node"));
    remove_dir(&node.dir)?;

    Ok(node)
}

/// Starts a node with these extra flags, and waits until it is ready.
///
/// # Errors
/// Fails with the end of the node's log if it does not become ready.
pub(crate) fn start(node: &mut Node, launch: Launch<'_>, flags: &str) -> Result<()> {
    node.launch(launch, flags)?;
    node.ready().map(drop).with_context(|| format!("log of node {}:\n{}", node.name, node.log()))
}

/// Returns the command with which other nodes join this one.
pub(crate) fn join_command(node: &Node) -> Result<String> {
    node.command("token create").run()?.prints(&[])
}

/// Returns an administrator's kubeconfig for a voter's own API server.
pub(crate) fn kubeconfig(node: &Node) -> Result<String> {
    node.command(&format!("kubeconfig --server https://{}", node.ports.api)).run()?.prints(&[])
}

/// Waits until each node sees all of them as voters.
pub(crate) fn wait_for_voters(nodes: &[Node]) -> Result<()> {
    for node in nodes {
        eventually("all nodes vote", QUORUM_LIMIT, || {
            let voters = named(&node.ready()?, "voter").len();
            ensure!(voters == nodes.len(), "{} sees {voters} voters instead of {}", node.name, nodes.len());
            Ok(())
        })?;
    }

    Ok(())
}

/// Removes a directory if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}
