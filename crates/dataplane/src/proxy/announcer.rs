//! Announces this node's share of the load balancer addresses for as long as the data plane runs. Each data plane
//! computes the assignment independently from its own view of the cluster.
//!
//! A node claims the addresses of the nodes that it cannot reach, however many they are. The responder then finds out
//! on the link whether another machine still holds them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Once};

use net_cluster::NodeId;
use net_cluster::router::Via;
use net_pod::announce::{
    Assignment, Assignments, Candidate, Claim, Contact, HeldAddresses, Link, Responder, ServiceAddress, StrayForwarder,
    assignments, next_hops, own_next_hops,
};
use net_pod::dataplane::{DataplaneNode, ObjectKind};
use net_pod::overlay::PathState;
use net_pod::ruleset::Part;
use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::objects::pool_links::{self, PoolLinks};
use crate::state::{DataPlaneState, replace};

/// Announces load balancer addresses on the local network.
pub struct Announcer {
    state: Arc<DataPlaneState>,
    running: Mutex<Option<Running>>,
}

struct Running {
    responder: Responder,
    forwarder: StrayForwarder,
    claimed: Vec<String>,
    others: Vec<Candidate>,
    direct_paths: DirectPaths,
    generation: u64,
}

impl Running {
    fn start() -> io::Result<Self> {
        Ok(Self {
            responder: Responder::start()?,
            forwarder: StrayForwarder::default(),
            claimed: Vec::new(),
            others: Vec::new(),
            direct_paths: DirectPaths::default(),
            generation: 0,
        })
    }

    /// Forwards stray packets, those of other nodes' connections, to the given next hops. A failure is only logged,
    /// once, because the addresses still work.
    async fn forward_strays(&mut self, hops: BTreeMap<Assignment, IpAddr>) {
        static WARNING: Once = Once::new();

        if let Err(error) = self.forwarder.sync(hops).await {
            WARNING.call_once(|| {
                warn!(
                    %error,
                    "connections will break when their load balancer address moves; are the kernel modules \
                     nft_dup_ipv4 and nft_dup_ipv6 missing?"
                );
            });
        }
    }
}

impl Announcer {
    /// Creates an announcer that announces nothing yet.
    pub fn new(state: Arc<DataPlaneState>) -> Self {
        Self { state, running: Mutex::default() }
    }

    /// Announces those of the requested addresses that are currently assigned to this node.
    ///
    /// # Errors
    /// Returns the kernel's error.
    pub async fn reconcile(&self, node: &DataplaneNode, requested: &[ServiceAddress]) -> io::Result<()> {
        let mut running = self.running.lock().await;
        if requested.is_empty() {
            *self.state.announced.lock() = HeldAddresses::default();
            if let Some(mut stopped) = running.take() {
                stopped.forward_strays(BTreeMap::new()).await;
            }
            return Ok(());
        }
        if running.is_none() && !(self.knows_reachability() && self.state.is_fresh()) {
            return Ok(());
        }

        let running = match &mut *running {
            Some(running) => running,
            None => running.insert(Running::start()?),
        };

        let excluded: BTreeSet<String> =
            self.state.objects(ObjectKind::Excluded, "").into_iter().map(|(node, _)| node.name).collect();
        let mut links = Link::all()?;
        let others = self.others(&excluded, &links, &mut running.direct_paths);

        if self.state.take_suspect(Part::Strays) {
            running.forwarder.verify().await;
        }

        // An announcement attracts the packets of other nodes' connections, so this comes first. It does not delay a
        // failover, because suspicion changes no next hop.
        running.forward_strays(next_hops(requested, &links, &others)).await;

        let eligible = if excluded.contains(&node.name) { &[] } else { requested };
        let ejected_from = self.state.fitness.borrow().ejected_from(node.id).unwrap_or_default();
        let mut addresses = assignments(eligible, &links, &node.name, ejected_from, &others);
        if replace(&mut running.claimed, addresses.keys().map(|claimed| claimed.address.to_string()).collect()) {
            info!(addresses = running.claimed.join(" "), "announcing load balancer addresses");
        }

        addresses.extend(own_next_hops(eligible, &links, &node.name).into_iter().map(|hop| (hop, Claim::Agreed)));
        links.retain(|link| addresses.keys().any(|claimed| claimed.link == link.index));

        // Announce again, because a node that left or joined may have announced the same addresses.
        if replace(&mut running.others, others) {
            running.generation += 1;
        }

        running.responder.set_assignments(Assignments { links, addresses, generation: running.generation });
        *self.state.announced.lock() = running.responder.held();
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

    /// Classifies a peer by whether its path works now, and by how long it has been down or back.
    fn contact(&self, peer: NodeId) -> Contact {
        let is_unreachable = self.state.paths.borrow().get(&peer) == Some(&PathState::Dead);
        if is_unreachable {
            return if self.state.dead.borrow().contains(&peer) { Contact::Dead } else { Contact::Suspected };
        }

        if self.state.withdrawn.borrow().contains(&peer) { Contact::Recovering } else { Contact::Stable }
    }

    /// Returns the other nodes that may announce on one of this node's links.
    fn others(&self, excluded: &BTreeSet<String>, links: &[Link], direct_paths: &mut DirectPaths) -> Vec<Candidate> {
        let fitness = self.state.fitness.borrow().clone();
        let mut pool_links: PoolLinks = pool_links::read(&self.state);
        let remote = self.state.network().remote;
        let router = self.state.router.lock().upgrade();
        let paths = router.as_ref().map(|router| router.paths()).unwrap_or_default();

        let mut candidates = Vec::new();
        for peer in self.state.peers() {
            if excluded.contains(&peer.name) {
                continue;
            }

            let is_separated = router.as_ref().is_some_and(|router| router.separates(peer.id));
            let via = if is_separated { paths.get(&peer.id).map(|path| path.via) } else { None };
            let via = direct_paths.recall(peer.id, &peer.addresses, via);
            let mut addresses = link_addresses(&peer.addresses, via, remote.contains(&peer.id));

            // Another home may have a second network with the same subnet too.
            if (!is_separated && !addresses.is_empty()) || links.iter().any(|link| link.contains_any(&addresses)) {
                addresses.extend(pool_links.remove(&peer.id).unwrap_or_default());
            }

            candidates.push(Candidate {
                name: peer.name,
                addresses,
                contact: self.contact(peer.id),
                ejected_from: fitness.ejected_from(peer.id),
                has_given_up: fitness.given_up.get(&peer.id).copied().unwrap_or_default(),
            });
        }
        candidates
    }
}

/// The last direct path to each peer. A lossy path often moves to a relay, but the peer is still on the same link.
#[derive(Default)]
struct DirectPaths(BTreeMap<NodeId, SocketAddr>);

impl DirectPaths {
    /// Replaces a detour with the last direct path, as long as that leads to one of the peer's recorded addresses.
    fn recall(&mut self, peer: NodeId, recorded: &[SocketAddr], current: Option<Via>) -> Option<Via> {
        if let Some(Via::Direct(address)) = current {
            self.0.insert(peer, address);
            return current;
        }

        let is_recorded = |last: &SocketAddr| recorded.iter().any(|address| address.ip() == last.ip().to_canonical());
        self.0.get(&peer).copied().filter(is_recorded).map(Via::Direct).or(current)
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
    fn neighbour_stays_on_the_link_while_it_is_relayed() {
        let [lan, moved]: [SocketAddr; 2] = ["192.168.1.2:7444", "192.168.1.3:7444"].map(|text| text.parse().unwrap());
        let direct = Some(Via::Direct(lan));
        let relayed = Some(Via::Relay(NodeId(1)));
        let mut paths = DirectPaths::default();

        for (step, recorded, current, expected) in [
            ("never reached directly", lan, relayed, relayed),
            ("direct", lan, direct, direct),
            ("lossy", lan, relayed, direct),
            ("at a new address", moved, relayed, relayed),
        ] {
            assert_eq!(paths.recall(NodeId(2), &[recorded], current), expected, "{step}");
        }
    }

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
