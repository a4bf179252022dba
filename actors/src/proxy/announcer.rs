//! Announces this node's share of the load balancer addresses for as long as the data plane runs. Each data plane
//! computes the assignment independently from its own view of the cluster.
//!
//! An unreachable node loses its addresses immediately, and regains them after it has been stable for a while. A node
//! that loses most of its peers at once assumes that it is the isolated one, and takes over no addresses.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use net_cluster::NodeId;
use net_pod::announce::{Duties, Link, Responder, Rival, Wanted, duties};
use net_pod::dataplane::{NodeFacts, ObjectKind};
use net_pod::overlay::PathState;
use parking_lot::Mutex;
use tracing::info;

use super::knowledge::Knowledge;

/// Announces load balancer addresses on the local network.
pub(crate) struct Announcer {
    knowledge: Arc<Knowledge>,
    running: Mutex<Option<Running>>,
}

struct Running {
    responder: Responder,
    duties: Duties,
    others: Vec<Rival>,
    /// Unreachable nodes.
    silent: BTreeSet<NodeId>,
}

impl Announcer {
    pub(crate) fn new(knowledge: Arc<Knowledge>) -> Self {
        Self { knowledge, running: Mutex::default() }
    }

    /// Announces those of the requested addresses that are currently assigned to this node.
    ///
    /// # Errors
    /// Returns the kernel's error.
    pub(crate) fn keep(&self, node: &NodeFacts, wanted: &[Wanted]) -> io::Result<()> {
        let mut running = self.running.lock();
        if wanted.is_empty() {
            *running = None;
            return Ok(());
        }
        if running.is_none() && !(self.has_heard() && self.knowledge.is_fresh()) {
            return Ok(());
        }
        let excluded: BTreeSet<String> =
            self.knowledge.objects(ObjectKind::Excluded, "").into_iter().map(|(node, _)| node.name).collect();
        let (others, links) = (self.others(&excluded), Link::all()?);
        let addresses = match excluded.contains(&node.name) {
            true => BTreeSet::new(),
            false => duties(wanted, &links, &node.name, &others),
        };
        let running = match &mut *running {
            Some(running) => running,
            none => {
                let (responder, duties) = (Responder::start()?, Duties::default());
                none.insert(Running { responder, duties, others: Vec::new(), silent: BTreeSet::new() })
            }
        };
        // Announce again, because a node that left or joined may have announced the same addresses. That includes a
        // node that came back and failed again before it was counted in.
        let silent = self.silent();
        let again = running.others != others || !silent.is_subset(&running.silent);
        let round = running.duties.round + u64::from(again);
        let links = links.into_iter().filter(|link| addresses.iter().any(|duty| duty.link == link.index)).collect();
        if running.duties.addresses != addresses {
            let told: Vec<String> = addresses.iter().map(|duty| duty.address.to_string()).collect();
            info!(addresses = told.join(" "), "announcing load balancer addresses");
        }
        (running.others, running.silent) = (others, silent);
        running.duties = Duties { links, addresses, round };
        running.responder.answer_for(running.duties.clone());
        Ok(())
    }

    /// Returns whether peer reachability is known. A node that just started reaches no peers and may have stale local
    /// endpoints, so it could not forward traffic yet.
    fn has_heard(&self) -> bool {
        let paths = self.knowledge.paths.borrow();
        let is = |state| move |path: &PathState| *path == state;
        self.knowledge.peers().is_empty()
            || paths.values().any(is(PathState::Alive))
            || (!paths.is_empty() && !paths.values().any(is(PathState::Unknown)))
    }

    fn silent(&self) -> BTreeSet<NodeId> {
        let paths = self.knowledge.paths.borrow();
        paths.iter().filter(|(_, state)| **state == PathState::Dead).map(|(id, _)| *id).collect()
    }

    fn others(&self, excluded: &BTreeSet<String>) -> Vec<Rival> {
        let away = self.knowledge.withdrawn.borrow().clone();
        let peers = self.knowledge.peers().into_iter();
        let peers = peers.filter(|peer| !away.contains(&peer.id) && !excluded.contains(&peer.name));
        let rival = |peer: net_pod::dataplane::PeerFacts| {
            let addresses = peer.addresses.iter().map(|address| address.ip().to_canonical()).collect();
            Rival { name: peer.name, addresses }
        };
        peers.map(rival).collect()
    }
}
