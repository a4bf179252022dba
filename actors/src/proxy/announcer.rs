//! Answers for this node's part of the load balancers' addresses, as long as the data plane lives. Who answers for which is decided by
//! [`net::announce::duties`] from what every data plane sees alone; run here. Main type: [`Announcer`].
//!
//! Whoever is not reached any more ([`net::dataplane::Reach`]) is counted out at once, and one that comes back once it has held for a while.
//! A node that lost most others at once counts nobody out: it is cut off itself, and takes no address.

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

/// See the file's head.
pub(crate) struct Announcer {
    knowledge: Arc<Knowledge>,
    running: Mutex<Option<Running>>,
}

struct Running {
    responder: Responder,
    duties: Duties,
    others: Vec<Rival>,
    /// Nodes that are not heard.
    silent: BTreeSet<NodeId>,
}

impl Announcer {
    pub(crate) fn new(knowledge: Arc<Knowledge>) -> Self {
        Self { knowledge, running: Mutex::default() }
    }

    /// Answers for those of these addresses that are this node's part now.
    ///
    /// # Errors
    /// What the kernel says.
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
        // Who went or came may have answered for the same addresses; also one that came back and went before it was counted in.
        let silent = self.silent();
        let again = running.others != others || !silent.is_subset(&running.silent);
        let round = running.duties.round + u64::from(again);
        let links = links.into_iter().filter(|link| addresses.iter().any(|duty| duty.link == link.index)).collect();
        if running.duties.addresses != addresses {
            let told: Vec<String> = addresses.iter().map(|duty| duty.address.to_string()).collect();
            info!(addresses = told.join(" "), "answers for addresses of load balancers");
        }
        (running.others, running.silent) = (others, silent);
        running.duties = Duties { links, addresses, round };
        running.responder.answer_for(running.duties.clone());
        Ok(())
    }

    /// Who starts reaches nobody yet, and its own pods may have ended since it knew of them: packets that came would get no further.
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
