//! Kills each command that writes files, and fills its disk, at every step that it persists, and then runs it again.
//!
//! Each module implements [`testkit::interruption::Scenario`] for one command. The steps that a node takes for a volume
//! are tested in the same way in the crate `volume`.

mod backup;
mod members;
mod recover;
mod restore;
mod uninstall;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Launch, Node, mesh, named};

/// Returns the command `mesh ARGUMENTS --data-dir DIR`.
fn mesh_command(arguments: &str, data_dir: &Path) -> Command {
    let mut command = Command::new(mesh());
    command.args(arguments.split_whitespace()).arg("--data-dir").arg(data_dir);
    command
}

/// Starts a cluster that has an object for [`check_sole_voter`] to find.
fn cluster_with_object(size: usize) -> Result<Cluster> {
    let cluster = Cluster::start(size)?;
    cluster.newest(0).prints("create configmap kept -n default", "", &["created"])?;
    Ok(cluster)
}

/// Starts a stopped node, checks that it is the only voter and has the object, and kills it again.
fn check_sole_voter(cluster: &mut Cluster, index: usize) -> Result<()> {
    let node = &mut cluster.nodes[index];
    node.start(Launch::Up)?;
    let status = node.ready()?;
    ensure!(named(&status, "voter") == [node.name.as_str()], "{status:#}");

    // The kubeconfig is written again, because the CAs may be new.
    let kubeconfig = node.command(&format!("kubeconfig --server https://{}", node.ports.api)).run()?.prints(&[])?;
    fs::write(cluster.kubeconfig(&cluster.nodes[index]), kubeconfig)?;
    cluster.newest(index).prints("get configmap kept -n default -o name", "", &["configmap/kept"])?;

    cluster.nodes[index].kill9()
}

/// Returns the content of the first segment of a stopped node's Raft log.
fn first_segment(node: &Node) -> Result<Vec<u8>> {
    let entries = fs::read_dir(node.dir.join("raft"))?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));

    Ok(fs::read(paths.iter().min().context("the log has no segment")?)?)
}
