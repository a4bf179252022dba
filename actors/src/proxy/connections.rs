//! Resets the connections to dead nodes, so that their clients do not hang (ADR 156).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dataplane::state::{DataPlaneState, replace};
use futures::{StreamExt, stream};
use ipnet::IpNet;
use net_pod::dataplane::DataplanePeer;
use net_pod::dataplane::outages::{Outages, Sweep};
use net_pod::overlay::PathState;
use net_pod::pod::ingress_address;
use net_pod::services::conntrack::{Conntrack, Flow, challenge};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, info, warn};

/// How long an endpoint has to disprove its death. It allows for one lost SYN.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(1500);

/// Maximum endpoints that are dialed at once.
const CONCURRENT_DIALS: usize = 256;

/// Follows the paths to all peers, publishes which are dead, and sweeps their connections.
pub(crate) async fn follow_outages(state: Arc<DataPlaneState>) {
    let started = Instant::now();
    let mut paths = state.paths.subscribe();
    let mut fitness = state.fitness.subscribe();
    let mut outages = Outages::default();
    let mut peers = BTreeMap::new();

    loop {
        // A node that forwards nothing to its pods is as good as dead to their clients.
        let mut states = paths.borrow_and_update().clone();
        for (id, _) in fitness.borrow_and_update().given_up.iter().filter(|(_, duties)| duties.pods) {
            states.entry(*id).and_modify(|path| *path = PathState::Dead);
        }

        let due = outages.observe(&states, started.elapsed());
        state.dead.send_if_modified(|dead| replace(dead, outages.dead()));

        // A removed member is remembered until its last sweep.
        peers.extend(state.peers().into_iter().map(|peer| (peer.id, peer)));
        for kind in [Sweep::Verify, Sweep::Reset] {
            let swept: Vec<_> = peers.values().filter(|peer| due.get(&peer.id) == Some(&kind)).collect();
            if !swept.is_empty()
                && let Err(error) = sweep(&state, kind, &swept).await
            {
                warn!(%error, "failed to check the connections to unreachable nodes");
            }
        }

        let next_sweep = outages.next_sweep();
        if next_sweep.is_none() {
            peers.clear();
        }

        tokio::select! {
            _ = paths.changed() => {}
            _ = fitness.changed() => {}
            () = sleep_until(started + next_sweep.unwrap_or_default()), if next_sweep.is_some() => {}
        }
    }
}

/// Returns the addresses that a peer's endpoints may have, including host-network pods and the API server.
pub(super) fn endpoint_ranges(peer: &DataplanePeer) -> Vec<IpNet> {
    let host = peer.addresses.iter().map(|address| IpNet::from(address.ip().to_canonical()));
    host.chain(peer.pod_ranges.iter().copied()).collect()
}

/// Finds the connections to these peers' endpoints, and challenges their clients. With [`Sweep::Reset`], only those
/// whose endpoint does not respond are affected, and they are rejected.
async fn sweep(state: &DataPlaneState, kind: Sweep, peers: &[&DataplanePeer]) -> io::Result<()> {
    let ranges: Vec<IpNet> = peers.iter().copied().flat_map(endpoint_ranges).collect();
    let proxy: Vec<IpAddr> = state.node().into_iter().flat_map(|node| node.pod_ranges).map(ingress_address).collect();

    let list = move || {
        let mut conntrack = Conntrack::open()?;
        conntrack.delete_rejected()?;
        conntrack.connections(&ranges, &proxy)
    };
    let mut flows = spawn_blocking(list).await??;

    if kind == Sweep::Reset {
        retain_dead(&mut flows).await;
        if !flows.is_empty() {
            let nodes: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
            info!(connections = flows.len(), nodes = nodes.join(" "), "resetting connections to dead nodes");
        }
    }

    spawn_blocking(move || notify_clients(kind, &flows)).await?
}

/// Spares the flows whose endpoint responds. A machine whose overlay is down may still serve on its own address.
async fn retain_dead(flows: &mut Vec<Flow>) {
    let endpoints: BTreeSet<SocketAddr> = flows.iter().map(Flow::endpoint).collect();
    let dials = stream::iter(endpoints).map(|endpoint| async move { (endpoint, responds(endpoint).await) });
    let responses: BTreeMap<SocketAddr, bool> = dials.buffer_unordered(CONCURRENT_DIALS).collect().await;

    flows.retain(|flow| responses.get(&flow.endpoint()) == Some(&false));
}

/// Returns whether the endpoint's machine is alive. A refused connection shows that too.
async fn responds(endpoint: SocketAddr) -> bool {
    match timeout(CONFIRM_TIMEOUT, TcpStream::connect(endpoint)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn notify_clients(kind: Sweep, flows: &[Flow]) -> io::Result<()> {
    let mut conntrack = Conntrack::open()?;
    for flow in flows {
        if kind == Sweep::Reset {
            conntrack.reject(flow)?;
        }

        // The client may be gone, which must not affect the others.
        if let Err(error) = challenge(flow) {
            debug!(%error, endpoint = %flow.endpoint(), "failed to reach the client of a connection");
        }
    }
    Ok(())
}
