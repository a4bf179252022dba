//! Runs the overlay with the current peers, and tracks which of them are reachable.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use ipnet::IpNet;
use net_cluster::{Identity, NodeId};
use net_pod::dataplane::{NodeFacts, Reach};
use net_pod::overlay::{Carriage, Overlay, OverlayConfig, OverlayPeer, Paths};
use net_pod::services::ways;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use super::knowledge::Knowledge;
use supervisor::{Error, Next, Rules, Work};

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(10);

/// Supervision settings for [`Tunnels`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "overlay", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that runs the overlay. Dropping it stops forwarding but leaves the kernel state in place.
pub(crate) struct Tunnels {
    knowledge: Arc<Knowledge>,
    data_dir: PathBuf,
    carriage: Carriage,
    peers: watch::Sender<Vec<OverlayPeer>>,
    running: Mutex<Option<Running>>,
}

/// The data plane was configured by another node's control process.
#[derive(Debug, thiserror::Error)]
#[error(
    "this data plane serves node {ours} in {}, but was configured for node {theirs}: run `mesh down` with \
     that data directory, then `mesh up`",
    data_dir.display()
)]
struct WrongNode {
    data_dir: PathBuf,
    ours: NodeId,
    theirs: NodeId,
}

struct Running {
    node: NodeFacts,
    overlay: Overlay,
    _tasks: JoinSet<()>,
}

impl Tunnels {
    pub(crate) fn new(knowledge: Arc<Knowledge>, data_dir: PathBuf, carriage: Carriage) -> Self {
        Self { knowledge, data_dir, carriage, peers: watch::Sender::default(), running: Mutex::default() }
    }

    async fn keep(&self) -> Result<Next, Error> {
        let Some(node) = self.knowledge.node() else { return Ok(Next::Done) };
        let peers: Vec<_> = self.knowledge.peers().iter().map(net_pod::dataplane::PeerFacts::overlay).collect();
        self.peers.send_if_modified(|before| {
            let changed = *before != peers;
            *before = peers;
            changed
        });
        if self.runs_for(&node).await {
            self.route(node).await?;
            return Ok(Next::Done);
        }
        let started = self.start(&node).await;
        self.knowledge.trouble("overlay", started.as_ref().err().map(|error| crate::errors::words(error.as_ref())));
        started?;
        Ok(Next::Done)
    }

    /// Returns whether the overlay is running with the settings of `node`. Stops it if they differ.
    async fn runs_for(&self, node: &NodeFacts) -> bool {
        let Some(mut running) = self.running.lock().take() else { return false };
        let ended = timeout(Duration::ZERO, running.overlay.ended()).await.is_ok();
        if !ended && same(&running.node, node) {
            *self.running.lock() = Some(running);
            return true;
        }
        warn!(ended, "restarting the overlay");
        if !ended {
            // The next overlay starts right away. Until then no packet may leave unencrypted.
            running.overlay.pause().await;
        }
        false
    }

    /// Updates the routes of the Service ranges, which can change while the overlay runs.
    async fn route(&self, node: NodeFacts) -> Result<(), Error> {
        let before = self.running.lock().as_ref().map(|running| running.node.service_ranges.clone());
        let Some(before) = before.filter(|before| *before != node.service_ranges) else { return Ok(()) };
        let (ranges, addresses) = (node.service_ranges.clone(), overlay_addresses(&node));
        let gone: Vec<IpNet> = before.into_iter().filter(|range| !ranges.contains(range)).collect();
        let change = move || ways::forget_services(&gone).and_then(|()| ways::route_services(&ranges, &addresses));
        tokio::task::spawn_blocking(change).await??;
        if let Some(running) = self.running.lock().as_mut() {
            running.node = node;
        }
        Ok(())
    }

    async fn start(&self, node: &NodeFacts) -> Result<(), Error> {
        let (data_dir, facts, peers) = (self.data_dir.clone(), node.clone(), self.peers.subscribe());
        let carriage = self.carriage;
        let start = move || -> Result<Overlay, Error> {
            let identity = Identity::load_or_create(&data_dir.join("identity"), &mut rand::rng())?;
            if identity.id() != facts.id {
                return Err(WrongNode { data_dir, ours: identity.id(), theirs: facts.id }.into());
            }
            let config = OverlayConfig {
                listen: facts.listen,
                identity: Arc::new(identity),
                ranges: facts.pod_ranges.clone(),
                addresses: overlay_addresses(&facts),
                mtu: facts.mtu,
                carriage,
            };
            let overlay = Overlay::start(config, peers)?;
            ways::route_services(&facts.service_ranges, &overlay_addresses(&facts))?;
            Ok(overlay)
        };
        let overlay = tokio::task::spawn_blocking(start).await??;
        info!(listen = %node.listen, "the pod overlay is listening");
        let mut tasks = JoinSet::new();
        tasks.spawn(judge(self.knowledge.clone(), overlay.paths()));
        *self.running.lock() = Some(Running { node: node.clone(), overlay, _tasks: tasks });
        Ok(())
    }

    /// Stops the overlay and frees its port and device. With `remove`, also deletes its routes.
    pub(crate) async fn end(&self, remove: bool) {
        let running = self.running.lock().take();
        match running {
            Some(running) if remove => running.overlay.stop().await,
            Some(running) => running.overlay.pause().await,
            None => {}
        }
    }
}

/// Returns whether two node descriptions have the same overlay settings.
fn same(one: &NodeFacts, other: &NodeFacts) -> bool {
    let of = |node: &NodeFacts| (node.listen, node.mtu, node.pod_ranges.clone(), node.id);
    of(one) == of(other)
}

/// Returns this node's own addresses in its pod ranges.
pub(crate) fn overlay_addresses(node: &NodeFacts) -> Vec<IpAddr> {
    node.pod_ranges.iter().filter_map(|range| net_pod::pod::overlay_address(*range)).collect()
}

/// Tracks peer reachability until the overlay stops.
async fn judge(knowledge: Arc<Knowledge>, mut paths: Paths) {
    let (started, mut reach) = (Instant::now(), Reach::default());
    loop {
        let states = paths.borrow_and_update().clone();
        let again = reach.observe(&states, started.elapsed());
        knowledge.paths.send_if_modified(|before| {
            let changed = *before != states;
            *before = states;
            changed
        });
        let withdrawn = reach.withdrawn();
        knowledge.withdrawn.send_if_modified(|before| {
            let changed = *before != withdrawn;
            if changed {
                info!(?withdrawn, frozen = reach.is_frozen(), "the set of nodes whose endpoints are withdrawn changed");
            }
            *before = withdrawn;
            changed
        });
        let ended = match again {
            Some(wait) => timeout(wait, paths.changed()).await.is_ok_and(|changed| changed.is_err()),
            None => paths.changed().await.is_err(),
        };
        if ended {
            return;
        }
    }
}

impl Work for Tunnels {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.keep())
    }
}
