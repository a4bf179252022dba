//! Announces this node's share of the load balancer addresses for as long as the data plane runs. Each data plane
//! computes the assignment independently from its own view of the cluster.
//!
//! An unreachable node loses its addresses immediately, and regains them after it has been stable for a while. A node
//! that loses most of its peers at once assumes that it is the isolated one, and takes over no addresses.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use net_cluster::NodeId;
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
    duties: Assignments,
    others: Vec<Candidate>,
    /// Unreachable nodes.
    unreachable: BTreeSet<NodeId>,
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
        let (others, links) = (self.others(&excluded), Link::all()?);
        let addresses = match excluded.contains(&node.name) {
            true => BTreeSet::new(),
            false => assignments(requested, &links, &node.name, &others),
        };
        let running = match &mut *running {
            Some(running) => running,
            none => {
                let (responder, duties) = (Responder::start()?, Assignments::default());
                none.insert(Running { responder, duties, others: Vec::new(), unreachable: BTreeSet::new() })
            }
        };
        // Announce again, because a node that left or joined may have announced the same addresses. That includes a
        // node that came back and failed again before it was counted in.
        let unreachable = self.unreachable();
        let again = running.others != others || !unreachable.is_subset(&running.unreachable);
        let round = running.duties.generation + u64::from(again);
        let links = links.into_iter().filter(|link| addresses.iter().any(|duty| duty.link == link.index)).collect();
        if running.duties.addresses != addresses {
            let formatted: Vec<String> = addresses.iter().map(|duty| duty.address.to_string()).collect();
            info!(addresses = formatted.join(" "), "announcing load balancer addresses");
        }
        (running.others, running.unreachable) = (others, unreachable);
        running.duties = Assignments { links, addresses, generation: round };
        running.responder.set_assignments(running.duties.clone());
        Ok(())
    }

    /// Returns whether peer reachability is known. A node that just started reaches no peers and may have stale local
    /// endpoints, so it could not forward traffic yet.
    fn knows_reachability(&self) -> bool {
        let paths = self.state.paths.borrow();
        let is = |state| move |path: &PathState| *path == state;
        self.state.peers().is_empty()
            || paths.values().any(is(PathState::Alive))
            || (!paths.is_empty() && !paths.values().any(is(PathState::Unknown)))
    }

    fn unreachable(&self) -> BTreeSet<NodeId> {
        let paths = self.state.paths.borrow();
        paths.iter().filter(|(_, state)| **state == PathState::Dead).map(|(id, _)| *id).collect()
    }

    fn others(&self, excluded: &BTreeSet<String>) -> Vec<Candidate> {
        let away = self.state.withdrawn.borrow().clone();
        let peers = self.state.peers().into_iter();
        let peers = peers.filter(|peer| !away.contains(&peer.id) && !excluded.contains(&peer.name));
        let rival = |peer: net_pod::dataplane::DataplanePeer| {
            let addresses = peer.addresses.iter().map(|address| address.ip().to_canonical()).collect();
            Candidate { name: peer.name, addresses }
        };
        peers.map(rival).collect()
    }
}
