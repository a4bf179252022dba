//! Runs the overlay with the current peers, and tracks which of them are reachable.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dataplane::state::{DataPlaneState, replace};
use futures::future::BoxFuture;
use ipnet::IpNet;
use net_cluster::cipher::Cipher;
use net_cluster::{Identity, NodeId};
use net_pod::dataplane::{DataplaneNode, PeerReachability};
use net_pod::overlay::{Overlay, OverlayConfig, OverlayPeer, Paths, TransportMode};
use net_pod::services::host_routes;
use node_base::data_dir::{DataDir, learned};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

/// Resync interval.
const PERIOD: Duration = Duration::from_secs(10);

/// Interval between checks for detours.
const DETOUR_PERIOD: Duration = Duration::from_secs(2);

/// Supervision settings for [`Tunnels`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "overlay", deadline: Duration::from_secs(30), resync: Some((PERIOD, vec![()])) }
}

/// The actor that runs the overlay. Dropping it stops forwarding but leaves the kernel state in place.
pub(crate) struct Tunnels {
    state: Arc<DataPlaneState>,
    data_dir: PathBuf,
    /// This node's own choice, which overrides the cluster's default.
    transport_mode: Option<TransportMode>,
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
    node: DataplaneNode,
    mode: TransportMode,
    overlay: Overlay,
    _tasks: JoinSet<()>,
}

impl Tunnels {
    pub(crate) fn new(state: Arc<DataPlaneState>, data_dir: PathBuf, transport_mode: Option<TransportMode>) -> Self {
        Self { state, data_dir, transport_mode, peers: watch::Sender::default(), running: Mutex::default() }
    }

    /// Keeps the overlay running with the current peers, topology and Service routes, or pauses it during a suspension.
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(node) = self.state.node() else { return Ok(Next::Done) };
        if self.state.is_suspended() {
            self.shutdown(false).await;
            return Ok(Next::Done);
        }

        let peers: Vec<_> = self.state.peers().iter().map(net_pod::dataplane::DataplanePeer::overlay).collect();
        self.peers.send_if_modified(|before| replace(before, peers));

        if self.runs_for(&node).await {
            self.set_topology();
            self.route(node).await?;
            return Ok(Next::Done);
        }

        let started = self.start(&node).await;
        self.state
            .set_error("overlay", started.as_ref().err().map(|error| node_base::errors::error_chain(error.as_ref())));
        started?;

        self.set_topology();
        Ok(Next::Done)
    }

    fn mode(&self) -> TransportMode {
        self.transport_mode.unwrap_or_else(|| self.state.network().default_mode())
    }

    fn set_topology(&self) {
        let router = self.state.router.lock().upgrade();
        if let Some(router) = router {
            router.set_topology(self.state.network().topology);
        }
    }

    /// Returns whether the overlay is running with the settings of `node`. Stops it if they differ.
    async fn runs_for(&self, node: &DataplaneNode) -> bool {
        // Take the value out, because this lock must not be held across an `await`.
        let Some(mut running) = self.running.lock().take() else { return false };
        let ended = timeout(Duration::ZERO, running.overlay.ended()).await.is_ok();
        if !ended && same_settings(&running.node, node) && running.mode == self.mode() {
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
    async fn route(&self, node: DataplaneNode) -> Result<(), Error> {
        let before = self.running.lock().as_ref().map(|running| running.node.service_ranges.clone());
        let Some(before) = before.filter(|before| *before != node.service_ranges) else { return Ok(()) };

        let ranges = node.service_ranges.clone();
        let addresses = overlay_addresses(&node);
        let removed: Vec<IpNet> = before.into_iter().filter(|range| !ranges.contains(range)).collect();
        let change = move || {
            host_routes::remove_service_routes(&removed)?;
            host_routes::route_services(&ranges, &addresses)
        };
        tokio::task::spawn_blocking(change).await??;

        if let Some(running) = self.running.lock().as_mut() {
            running.node = node;
        }
        Ok(())
    }

    async fn start(&self, node: &DataplaneNode) -> Result<(), Error> {
        let data_dir = self.data_dir.clone();
        let info = node.clone();
        let peers = self.peers.subscribe();
        let mode = self.mode();
        let fences = self.state.fences.clone();
        let fitness = self.state.heartbeats.clone();

        let start = move || -> Result<Overlay, Error> {
            let identity = Identity::load_or_create(&data_dir.join("identity"), &mut rand::rng())?;
            if identity.id() != info.id {
                return Err(WrongNode { data_dir, ours: identity.id(), theirs: info.id }.into());
            }

            let config = OverlayConfig {
                listen: info.listen,
                identity: Arc::new(identity),
                ranges: info.pod_ranges.clone(),
                addresses: overlay_addresses(&info),
                mtu: info.mtu,
                mode,
                cipher: Cipher::fastest(),
                fences,
                fitness,
            };
            let overlay = Overlay::start(config, peers)?;

            host_routes::route_services(&info.service_ranges, &overlay_addresses(&info))?;
            host_routes::add_ingress_addresses(&info.pod_ranges)?;
            Ok(overlay)
        };
        let overlay = tokio::task::spawn_blocking(start).await??;
        info!(listen = %node.listen, mode = %mode.name(), "the pod overlay is listening");
        *self.state.router.lock() = overlay.router();

        let mut tasks = JoinSet::new();
        if let Some(router) = overlay.router().upgrade() {
            tasks.spawn(learned::persist_paths(DataDir::open(&self.data_dir)?, learned::POD_PATHS, &router));
        }
        tasks.spawn(track_detours(self.state.clone()));
        tasks.spawn(track_reachability(self.state.clone(), overlay.paths()));

        *self.running.lock() = Some(Running { node: node.clone(), mode, overlay, _tasks: tasks });
        Ok(())
    }

    /// Stops the overlay and frees its port and device. With `remove`, also deletes its routes.
    pub(crate) async fn shutdown(&self, remove: bool) {
        let running = self.running.lock().take();
        match running {
            Some(running) if remove => running.overlay.stop().await,
            Some(running) => running.overlay.pause().await,
            None => {}
        }
    }
}

/// Returns whether two node descriptions have the same overlay settings.
fn same_settings(old: &DataplaneNode, new: &DataplaneNode) -> bool {
    old.id == new.id && old.listen == new.listen && old.mtu == new.mtu && old.pod_ranges == new.pod_ranges
}

/// Returns this node's own addresses in its pod ranges.
pub(crate) fn overlay_addresses(node: &DataplaneNode) -> Vec<IpAddr> {
    node.pod_ranges.iter().filter_map(|range| net_pod::pod::overlay_address(*range)).collect()
}

/// Publishes the node addresses that Services must avoid, because traffic to them bypasses the overlay and its detours.
async fn track_detours(state: Arc<DataPlaneState>) {
    loop {
        clock::tick(DETOUR_PERIOD).await;

        let mut cut_off = BTreeSet::new();
        let router = state.router.lock().upgrade();
        if let Some(router) = router.filter(|router| router.detour_flag().is_set()) {
            for peer in state.peers() {
                if peer.addresses.iter().any(|address| router.is_diverted(*address)) {
                    cut_off.extend(peer.addresses.iter().map(|address| address.ip().to_canonical()));
                }
            }
        }
        state.cut_off.send_if_modified(|before| replace(before, cut_off));
    }
}

/// Tracks peer reachability until the overlay stops.
async fn track_reachability(state: Arc<DataPlaneState>, mut paths: Paths) {
    let started = Instant::now();
    let mut reachability = PeerReachability::default();

    loop {
        let states = paths.borrow_and_update().clone();
        reachability.remote = state.network().remote;
        let recheck_after = reachability.observe(&states, started.elapsed());
        state.paths.send_if_modified(|before| replace(before, states));

        let withdrawn = reachability.withdrawn();
        if state.withdrawn.send_if_modified(|before| replace(before, withdrawn.clone())) {
            let frozen = reachability.is_frozen();
            info!(?withdrawn, frozen, "the set of nodes whose endpoints are withdrawn changed");
        }

        let ended = match recheck_after {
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
        Box::pin(self.reconcile())
    }
}
