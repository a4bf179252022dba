//! Runs many complete worker nodes in one process, each with its own identity, endpoint, heartbeats, kubelet and feeds
//! over loopback. Only containers, the pod network and the data plane are simulated (`machine.rs`). The workers join
//! real voters, whose resource usage can then be measured separately.
//!
//! Usage: `swarm ADDRESS TOKEN FOLDER FIRST`
//!
//! - `ADDRESS`, `TOKEN`: as printed by `mesh token create` after `mesh up --no-pods`.
//! - `FOLDER`: the directory for the nodes' data, 8 MiB each.
//! - `FIRST`: the number of the first node, which determines its name and address. Several processes can each run a
//!   range, so that one can be killed.
//!
//! Each line on stdin is a node count to grow to. Once those nodes have joined, a line of JSON is printed. The process
//! exits at the end of its input. Pods must use the image `swarm:1`. `cargo xtask bench --only fleet-` runs it.

mod machine;

use std::collections::BTreeMap;
use std::io::BufRead;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use actors::{Config, Node, StartMode};
use anyhow::{Context, Result, bail};
use membership_core::VoterPreference;
use net_cluster::Token;
use supervisor::ActorSystem;
use tokio::runtime::Runtime;

/// Nodes that join concurrently, like machines that are started together.
const JOIN_BATCH: usize = 200;

/// Start attempts per node. A node that fails to join within a minute is restarted, as systemd would do, with a line on
/// stderr.
const STARTS: usize = 3;

/// Settings shared by all nodes.
struct Swarm {
    system: ActorSystem,
    address: SocketAddr,
    token: String,
    dir: PathBuf,
}

#[global_allocator]
static ALLOCATOR: malloc_tuning::Allocator = malloc_tuning::Allocator;

fn main() -> Result<()> {
    malloc_tuning::tune_allocator();
    malloc_tuning::use_mimalloc();
    clock::enable_grid();
    tracing_subscriber::fmt()
        .with_env_filter(std::env::var("SWARM_LOG").unwrap_or_else(|_| "error".into()))
        .with_writer(std::io::stderr)
        .init();

    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, token, dir, first] = &arguments[..] else { bail!("usage: swarm ADDRESS TOKEN FOLDER FIRST") };
    let first: usize = first.parse().context("FIRST is not a number")?;

    // An already installed provider can only be the same one.
    let runtime = Arc::new(Runtime::new()?);
    let swarm = Arc::new(Swarm {
        system: ActorSystem::open(&runtime)?,
        address: address.parse().context("ADDRESS")?,
        token: token.clone(),
        dir: dir.into(),
    });

    let mut nodes = Vec::new();
    for line in std::io::stdin().lock().lines() {
        let target: usize = line?.trim().parse().context("expected a number of nodes")?;
        let began = Instant::now();
        while nodes.len() < target {
            let batch_end = target.min(nodes.len() + JOIN_BATCH);
            let numbers = first + nodes.len()..first + batch_end;
            nodes.extend(runtime.block_on(swarm.join(numbers))?);
        }
        println!("{}", report(&nodes, began));
    }
    Ok(())
}

impl Swarm {
    /// Joins the given nodes concurrently.
    async fn join(self: &Arc<Self>, numbers: std::ops::Range<usize>) -> Result<Vec<Node>> {
        let joining = numbers.map(|number| {
            let swarm = self.clone();
            tokio::spawn(async move { swarm.start(number).await.with_context(|| format!("node {number}")) })
        });
        let joined = futures::future::join_all(joining.collect::<Vec<_>>()).await;
        joined.into_iter().map(|node| node?).collect()
    }

    async fn start(&self, number: usize) -> Result<Node> {
        let config = config(&self.dir, number);
        std::fs::create_dir_all(&config.state_dir)?;
        machine::data_plane(&config.state_dir)?;

        for _ in 1..STARTS {
            match self.try_start(config.clone()).await {
                Ok(node) => return Ok(node),
                Err(error) => eprintln!("node {number} starts again: {error}"),
            }
        }
        self.try_start(config).await
    }

    async fn try_start(&self, config: Config) -> Result<Node> {
        let token: Token = self.token.parse()?;
        let mode = StartMode::Join { addresses: vec![self.address], token, replace: false };
        Ok(Node::start(&self.system, config, mode).await?)
    }
}

/// Gives each node its own loopback address and the default ports.
fn config(dir: &Path, number: usize) -> Config {
    let [.., high, low] = (number as u32 + 1).to_be_bytes();
    let ip = Ipv4Addr::new(127, 66, high, low);
    let node_dir = dir.join(number.to_string());
    let at = |port: u16| SocketAddr::from((ip, port));

    Config {
        name: format!("w{number}"),
        data_dir: node_dir.join("data"),
        state_dir: node_dir.join("run"),
        pod_logs: node_dir.join("log"),
        static_pods: node_dir.join("pods"),
        device_plugins: node_dir.join("kubelet/device-plugins"),
        listen: at(7443),
        api_listen: at(6443),
        pods_listen: at(7444),
        kubelet_listen: at(10250),
        voter: Some(VoterPreference::Never),
        machine: Some(machine::simulated(number)),
        ..Config::default()
    }
}

/// Reports how long the nodes took to join and their traffic since they started.
fn report(nodes: &[Node], began: Instant) -> api_json::Value {
    let mut bytes: BTreeMap<String, u64> = BTreeMap::new();
    for (protocol, count) in nodes.iter().flat_map(|node| node.endpoint.traffic()) {
        *bytes.entry(format!("{protocol:?}").to_lowercase()).or_default() += count;
    }

    let reachable: Vec<usize> = nodes.iter().map(|node| node.live().borrow().len()).collect();
    let peer_counts: Vec<usize> = nodes.iter().map(|node| node.members.peers.load().iter().count()).collect();

    api_json::json!({
        "nodes": nodes.len(),
        "seconds": began.elapsed().as_secs_f64(),
        "bytes": bytes,
        // The minimum over all nodes.
        "heard": reachable.iter().min(),
        "known": peer_counts.iter().min(),
    })
}
