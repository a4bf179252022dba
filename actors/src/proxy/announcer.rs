//! Announces this node's share of the load balancer addresses for as long as the data plane runs. Each data plane
//! computes the assignment independently from its own view of the cluster.
//!
//! An unreachable node loses its addresses immediately, and regains them after it has been stable for a while. A node
//! that loses most of its peers at once assumes that it is the isolated one, and takes over no addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use net_cluster::NodeId;
use net_cluster::router::Via;
use net_pod::announce::{Assignments, Candidate, Link, Responder, ServiceAddress, assignments};
use net_pod::dataplane::{DataplaneNode, ObjectKind};
use net_pod::overlay::PathState;
use parking_lot::Mutex;
use tracing::info;

use super::state::DataPlaneState;

/// Announces load balancer addresses on the local network.
pub(crate) struct Announcer {
    state: Arc<DataPlaneState>,
    running: Mutex<Option<Running>>,
}

struct Running {
    responder: Responder,
    assignments: Assignments,
    others: Vec<Candidate>,
    /// Unreachable nodes.
    unreachable: BTreeSet<NodeId>,
}

impl Running {
    fn start() -> io::Result<Self> {
        Ok(Self {
            responder: Responder::start()?,
            assignments: Assignments::default(),
            others: Vec::new(),
            unreachable: BTreeSet::new(),
        })
    }
}

impl Announcer {
    pub(crate) fn new(state: Arc<DataPlaneState>) -> Self {
        Self { state, running: Mutex::default() }
    }

    /// Announces those of the requested addresses that are currently assigned to this node.
    ///
    /// # Errors
    /// Returns the kernel's error.
    pub(crate) fn reconcile(&self, node: &DataplaneNode, requested: &[ServiceAddress]) -> io::Result<()> {
        let mut running = self.running.lock();
        if requested.is_empty() {
            *running = None;
            return Ok(());
        }
        if running.is_none() && !(self.knows_reachability() && self.state.is_fresh()) {
            return Ok(());
        }

        let excluded: BTreeSet<String> =
            self.state.objects(ObjectKind::Excluded, "").into_iter().map(|(node, _)| node.name).collect();
        let others = self.others(&excluded);
        let mut links = Link::all()?;
        let addresses = if excluded.contains(&node.name) {
            BTreeSet::new()
        } else {
            assignments(requested, &links, &node.name, &others)
        };
        links.retain(|link| addresses.iter().any(|assigned| assigned.link == link.index));

        let running = match &mut *running {
            Some(running) => running,
            None => running.insert(Running::start()?),
        };
        if running.assignments.addresses != addresses {
            let formatted: Vec<String> = addresses.iter().map(|assigned| assigned.address.to_string()).collect();
            info!(addresses = formatted.join(" "), "announcing load balancer addresses");
        }

        // Announce again, because a node that left or joined may have announced the same addresses. That includes a
        // node that came back and failed again before it was counted in.
        let unreachable = self.unreachable();
        let mut generation = running.assignments.generation;
        if running.others != others || !unreachable.is_subset(&running.unreachable) {
            generation += 1;
        }

        running.others = others;
        running.unreachable = unreachable;
        running.assignments = Assignments { links, addresses, generation };
        running.responder.set_assignments(running.assignments.clone());
        Ok(())
    }

    /// Returns whether peer reachability is known. A node that just started reaches no peers and may have stale local
    /// endpoints, so it could not forward traffic yet.
    fn knows_reachability(&self) -> bool {
        let paths = self.state.paths.borrow();
        let reaches_any = paths.values().any(|path| *path == PathState::Alive);
        let has_probed_all = !paths.is_empty() && paths.values().all(|path| *path != PathState::Unknown);

        self.state.peers().is_empty() || reaches_any || has_probed_all
    }

    fn unreachable(&self) -> BTreeSet<NodeId> {
        let paths = self.state.paths.borrow();
        paths.iter().filter(|(_, state)| **state == PathState::Dead).map(|(id, _)| *id).collect()
    }

    /// Returns the other nodes that may announce on one of this node's links.
    fn others(&self, excluded: &BTreeSet<String>) -> Vec<Candidate> {
        let withdrawn = self.state.withdrawn.borrow().clone();
        let remote = self.state.network().remote;
        let router = self.state.router.lock().upgrade();
        let paths = router.as_ref().map(|router| router.paths()).unwrap_or_default();

        let mut candidates = Vec::new();
        for peer in self.state.peers() {
            if withdrawn.contains(&peer.id) || excluded.contains(&peer.name) {
                continue;
            }

            let is_separated = router.as_ref().is_some_and(|router| router.separates(peer.id));
            let via = if is_separated { paths.get(&peer.id).map(|path| path.via) } else { None };
            let addresses = link_addresses(&peer.addresses, via, remote.contains(&peer.id));
            candidates.push(Candidate { name: peer.name, addresses });
        }
        candidates
    }
}

/// Returns the addresses that show whether a peer shares a link with this node.
///
/// Two homes often use the same subnet, so across NATs only the path in use is evidence. Sites are the fallback, because
/// a zone can span several homes.
fn link_addresses(recorded: &[SocketAddr], via: Option<Via>, is_remote: bool) -> Vec<IpAddr> {
    match via {
        Some(Via::Direct(address)) => vec![address.ip().to_canonical()],
        None if !is_remote => recorded.iter().map(|address| address.ip().to_canonical()).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_in_another_home_with_the_same_subnet_is_not_on_the_link() {
        let lan: SocketAddr = "192.168.1.2:7444".parse().unwrap();
        let public = "203.0.113.2:7444".parse().unwrap();
        let cases = [
            ("one LAN", None, false, true),
            ("two zones on one LAN", Some(Via::Direct(lan)), true, true),
            ("no path yet", None, true, false),
            ("one zone, punched", Some(Via::Direct(public)), false, false),
            ("one zone, relayed", Some(Via::Relay(NodeId(1))), false, false),
        ];

        for (case, via, is_remote, expected) in cases {
            assert_eq!(link_addresses(&[lan], via, is_remote).contains(&lan.ip()), expected, "{case}");
        }
    }
}
