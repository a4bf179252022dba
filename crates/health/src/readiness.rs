//! Checks whether this node can serve API clients.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use membership_core::Role;
use node_base::handles::problems::Problem;
use node_base::handles::{LocalApi, LocalNode, Members, Store};
use store::Storage;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::PROBE_TIMEOUT;

/// Returns why the node is not ready. A voter needs a leader and a running API server. Any other member needs a
/// reachable voter to forward API requests to.
pub fn why_not_ready(store: &Store, members: &Members, api: &LocalApi) -> Option<&'static str> {
    let raft = store.raft.status();
    let peers = members.peers.load();
    let is_reachable = |id| members.liveness.unreachable_for(id).is_none();

    match peers.get(members.local_id).map(|peer| peer.role) {
        None => Some("this node is not in the member list"),
        Some(Role::Voter) if raft.rolled_back => Some(
            "its disk was rolled back, so it cannot vote until a leader brings it up to date; if no leader is \
             elected, run `mesh recover` on the voter with the newest state",
        ),
        Some(Role::Voter) if members.liveness.has_hung_disk(members.local_id) => Some("one of its disks hangs"),
        Some(Role::Voter) if raft.leader.is_none() => {
            Some("there is no leader; check that a majority of the voters is running")
        }
        Some(Role::Voter) if store.raft.behind().is_some() && raft.leader == Some(members.local_id) => {
            Some("it has lost its quorum as the leader; check that a majority of the voters is running")
        }
        Some(Role::Voter) if store.raft.behind().is_some() || !store.raft.has_reached_leader() => {
            Some("the leader is unreachable; check that a majority of the voters is running")
        }
        Some(Role::Voter) if api.borrow().is_none() => Some("the API server is starting"),
        Some(Role::Voter) => None,
        Some(_) if peers.voters().any(|voter| is_reachable(voter.id)) => None,
        Some(_) => Some("no voter is reachable"),
    }
}

/// Reports a voter that is not ready. Any other member that is not ready lists a lost quorum instead.
pub(crate) fn check_voter(node: &LocalNode, store: &Store, members: &Members, api: &LocalApi) -> Option<Problem> {
    if members.peers.load().get(members.local_id).is_some_and(|peer| peer.role != Role::Voter) {
        return None;
    }

    // The disk is listed as the cause.
    if members.liveness.has_hung_disk(members.local_id) {
        return None;
    }

    let why = why_not_ready(store, members, api)?;
    let fix = format!(
        "start the voters that are down; if none is, run `mesh check` on {} to test its disk and its paths to them",
        node.name
    );
    Some(Problem::fail("ready", why, fix))
}

/// On the leader, reports each member that is reachable but stores no log entries.
pub(crate) fn check_followers(store: &Store, members: &Members) -> Vec<Problem> {
    let peers = members.peers.load();
    let mut problems = Vec::new();

    for follower in store.raft.status().followers.iter().filter(|follower| follower.is_stalled) {
        let Some(peer) = peers.get(follower.id) else { continue };
        // These causes are listed already.
        if members.liveness.unreachable_for(peer.id).is_some() || members.liveness.has_hung_disk(peer.id) {
            continue;
        }

        let name = &peer.name;
        let message = format!("{name} is reachable but stores no log entries, so its state is out of date");
        let fix =
            format!("run `mesh check` on {name} to test its disk and its paths; if that passes, restart mesh there");
        problems.push(Problem::fail("replication", message, fix).about(name));
    }
    problems
}

/// Connects to this node's own API port. It sends no data, so a non-voter forwards nothing.
pub(crate) async fn check_port(node: &LocalNode, members: &Members) -> Option<Problem> {
    let address = local_api_address(node.config.api_listen, members);
    let why = match timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => error.kind().to_string(),
        Err(_) => "no response".to_owned(),
    };

    let fix = format!(
        "allow TCP port {} in the firewall of {}, or restart mesh there (until then, use another node's context in \
         the kubeconfig)",
        address.port(),
        node.name
    );
    Some(Problem::fail("api", format!("the API at {address} accepts no connections: {why}"), fix))
}

/// Returns the address that clients use, unless it belongs to a NAT, so that the probe stays on this machine.
fn local_api_address(listen: SocketAddr, members: &Members) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return listen;
    }

    let feed = members.feed.get();
    let member = feed.as_ref().and_then(|feed| feed.member(members.local_id));
    let mut recorded = member.iter().flat_map(|member| &member.api_addresses).map(SocketAddr::ip);
    let local = recorded.find(|ip| UdpSocket::bind((*ip, 0)).is_ok());

    // A socket on `[::]` accepts IPv4 too.
    SocketAddr::new(local.unwrap_or(Ipv4Addr::LOCALHOST.into()), listen.port())
}
