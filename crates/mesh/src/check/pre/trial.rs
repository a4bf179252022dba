//! Runs the kubelet's host checks without a node, in a containerd namespace that is removed afterwards.

use std::fs::{self, File};
use std::time::Duration;

use actors::Config;
use anyhow::{Context, Result, ensure};
use container_runtime::{Containerd, ContainerdConfig, HostReport, RuntimeError};
use tokio::time::timeout;

const NAMESPACE: &str = "mesh-preflight";

/// How long to wait for a containerd that accepts connections but does not respond.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Tries what a pod needs.
///
/// # Errors
/// Fails if nothing could be tried.
pub(super) async fn run(config: &Config) -> Result<HostReport> {
    ensure!(config.pods, "the node runs no pods");
    ensure!(nix::unistd::geteuid().is_root(), "not root");

    // Two runs would remove each other's test container. Without this directory, neither reaches containerd.
    let socket_dir = config.containerd.socket.parent().and_then(|dir| File::open(dir).ok());
    if let Some(dir) = &socket_dir {
        dir.lock().context("cannot lock the directory of containerd's socket")?;
    }

    let state = format!("/run/{NAMESPACE}-{}", std::process::id());
    let containerd = Containerd::open(ContainerdConfig {
        socket: config.containerd.socket.clone(),
        namespace: NAMESPACE.to_owned(),
        snapshotter: config.containerd.snapshotter.clone(),
        registries: Default::default(),
        config: config.containerd.config.clone(),
        state: state.clone().into(),
        helper: std::env::current_exe()?,
    })?;

    let report = timeout(TIMEOUT, check_and_purge(&containerd)).await;
    fs::remove_dir_all(&state).with_context(|| format!("cannot remove {state}"))?;
    report.context("containerd or nft did not respond")
}

async fn check_and_purge(containerd: &Containerd) -> HostReport {
    let report = actors::kubelet::check_host(containerd).await;

    match containerd.purge().await {
        Ok(_) | Err(RuntimeError::Unavailable { .. }) => {}
        Err(error) => eprintln!("Cannot remove the containerd namespace {NAMESPACE}: {error}"),
    }
    report
}
