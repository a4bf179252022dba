//! A one-node cluster without pods that runs in this process, needs no root, and leaves nothing behind.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use actors::{Config, Node, StartMode};
use anyhow::{Context, Result};
use apiserver::ApiServer;
use node_base::data_dir::marker::NodeMarker;
use supervisor::ActorSystem;
use tempfile::TempDir;

/// How long the API may take to become ready on an overloaded machine.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running cluster.
pub(crate) struct Throwaway {
    pub(crate) node: Node,
    pub(crate) server: ApiServer,
    pub(crate) directory: TempDir,
}

impl Throwaway {
    /// Starts the cluster on free loopback ports, and waits until it has its default objects.
    pub(crate) async fn start(system: &ActorSystem, disabled_controllers: Vec<&'static str>) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("mesh-test-").permissions(std::fs::Permissions::from_mode(0o700));

        // In memory, the log's syncs take no time. Containers often have only 64 MiB there.
        let has_space = nix::sys::statvfs::statvfs("/dev/shm")
            .is_ok_and(|shm| shm.blocks_available() * shm.fragment_size() > 1 << 30);
        let in_memory = has_space.then(|| builder.tempdir_in("/dev/shm").ok()).flatten();
        let directory =
            in_memory.map_or_else(|| builder.tempdir(), Ok).context("failed to create a temporary directory")?;

        let any_port = (Ipv4Addr::LOCALHOST, 0);
        let config = Config {
            name: "test".into(),
            data_dir: directory.path().join("data"),
            state_dir: directory.path().join("state"),
            manifests: directory.path().join("manifests"),
            listen: UdpSocket::bind(any_port)?.local_addr()?,
            api_listen: TcpListener::bind(any_port)?.local_addr()?,
            advertise: vec![Ipv4Addr::LOCALHOST.into()],
            pods: false,
            disabled_controllers,
            api: apiserver::Config { drain_timeout_seconds: 1, ..apiserver::Config::default() },
            ..Config::default()
        };

        let data_dir = config.data_dir.clone();
        let started = Node::start(system, config, StartMode::Up).await;
        // The marker is outside the directory, and nothing will ever start there again.
        NodeMarker::remove(&data_dir);
        let node = started?;

        let server = tokio::time::timeout(START_TIMEOUT, node.bootstrapped_api()).await;
        Ok(Self { server: server.context("the API server did not start in time")?, node, directory })
    }

    /// Stops the cluster and deletes its data.
    pub(crate) async fn stop(self) -> Result<()> {
        self.node.stop().await;
        Ok(self.directory.close()?)
    }
}
