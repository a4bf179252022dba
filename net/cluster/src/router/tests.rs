//! Tests real endpoints behind simulated NATs.

mod detours;
mod internet;

use internet::{Internet, Nat};

use super::*;
use crate::testing::{Node, TcpOnly, authority, certificate, introduce, serve_echo, with_timeout};
use crate::{Channel, Dial, Endpoint, EndpointConfig, Method, Role};

/// Starts one member for each entry: on the internet, or in the numbered site behind its NAT. Open members relay.
fn cluster(internet: &Arc<Internet>, places: &[Option<(u8, Nat)>]) -> Vec<Node> {
    let ca = authority();
    let start = |place: &Option<(u8, Nat)>| {
        let identity = Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap());
        let peers = PeerTable::new();
        let certificate = certificate(&ca, &identity, std::time::SystemTime::now());
        let authority = ca.certificate().to_vec();
        let config = EndpointConfig { identity: identity.clone(), certificate, authority, peers: peers.clone() };
        let endpoint = Endpoint::start_over(config, internet.host(*place)).unwrap();
        serve_echo(&endpoint, Protocol::Rpc);
        Node { identity, address: endpoint.local_address().unwrap(), endpoint, peers }
    };

    let nodes: Vec<Node> = places.iter().map(start).collect();
    introduce(&nodes.iter().collect::<Vec<_>>(), &[]);
    let closed: Vec<bool> = places.iter().map(Option::is_some).collect();
    nodes.iter().for_each(|node| node.endpoint.router().set_topology(topology(&nodes, &closed)));
    nodes
}

fn topology(nodes: &[Node], closed: &[bool]) -> Topology {
    let ids = |wanted: bool| nodes.iter().zip(closed).filter(move |(_, is)| **is == wanted).map(|(node, _)| node.id());
    Topology {
        closed: ids(true).collect(),
        relays: ids(false).map(|id| (id, true)).collect(),
        relay_rate: 1 << 30,
        ..Topology::default()
    }
}

/// One stream that stays open, so that a test fails if its connection breaks.
struct Conversation<'a> {
    from: &'a Node,
    to: NodeId,
    channel: Channel,
}

impl<'a> Conversation<'a> {
    async fn open(from: &'a Node, to: &Node) -> Self {
        let channel = with_timeout(from.endpoint.open(to.id(), Protocol::Rpc, Method(1))).await.unwrap();
        Self { from, to: to.id(), channel }
    }

    /// Exchanges frames until the path is as expected, and returns it.
    async fn until(&mut self, is_expected: impl Fn(&Path) -> bool) -> Path {
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        with_timeout(async {
            loop {
                self.channel.send(&[b'x'; 3000]).await.unwrap();
                assert!(self.channel.receive().await.unwrap().unwrap().starts_with(&[b'x'; 3000]));
                if let Some(path) = self.from.endpoint.router().paths().remove(&self.to).filter(&is_expected) {
                    return path;
                }
                pace.tick().await;
            }
        })
        .await
    }
}

fn is_direct(path: &Path) -> bool {
    matches!(path.via, Via::Direct(_))
}

/// Waits for a state of a router, which has no notification for it.
async fn wait_until(mut is_reached: impl FnMut() -> bool) {
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    with_timeout(async {
        while !is_reached() {
            pace.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn every_pair_of_nats_connects_and_goes_direct_where_possible() {
    use Nat::{Home, NoFirewall, Strict};
    let pairs = [(Home, Home), (Home, NoFirewall), (NoFirewall, NoFirewall), (Home, Strict), (Strict, Strict)];
    let check = async |(one, other): (Nat, Nat)| {
        // Both members have the same private address.
        let nodes = cluster(&Internet::new(), &[None, Some((1, one)), Some((2, other))]);
        let can_punch = other != Strict;

        for (from, to) in [(1, 2), (2, 1)] {
            let path = Conversation::open(&nodes[from], &nodes[to])
                .await
                .until(|path| is_direct(path) || path.punch_failed && !can_punch)
                .await;
            assert_eq!(path.via == Via::Relay(nodes[0].id()), !can_punch, "{one:?} to {other:?}: {path:?}");
        }

        Conversation::open(&nodes[0], &nodes[2]).await.until(is_direct).await;
    };
    futures::future::join_all(pairs.map(check)).await;
}

#[tokio::test]
async fn restored_paths_connect_two_nats_without_a_relay() {
    let places = [None, Some((1, Nat::Home)), Some((2, Nat::Home))];
    let before = cluster(&Internet::new(), &places);
    Conversation::open(&before[1], &before[2]).await.until(is_direct).await;

    // The same addresses, with new sessions and NATs that have lost their mappings.
    let internet = Internet::new();
    let after = cluster(&internet, &places);
    internet.unplug(after[0].address);

    for (from, to) in [(1, 2), (2, 1)] {
        let mut saved = before[from].endpoint.router().last_direct_paths();
        let address = with_timeout(saved.wait_for(|paths| !paths.is_empty())).await.unwrap()[&before[to].id()];

        let router = after[from].endpoint.router();
        router.restore_direct_paths([(after[to].id(), address)].into());

        let link = router.link(after[to].id()).unwrap();
        link.state.lock().indirect_since = Some(Instant::now() - last_direct::RELAY_HEAD_START);
        link.touch();
    }

    // The first handshake only opens its sender's NAT, so the link can take longer to come up than a dial waits.
    let works = |from: &Node, to: &Node| {
        let paths = from.endpoint.router().paths();
        paths.get(&to.id()).is_some_and(|path| is_direct(path) && path.round_trip.is_some())
    };
    wait_until(|| works(&after[1], &after[2]) && works(&after[2], &after[1])).await;

    with_timeout(after[1].call(after[2].id(), Protocol::Rpc, 1)).await.unwrap();
}

#[tokio::test]
async fn members_behind_one_router_do_not_need_the_router() {
    let nodes = cluster(&Internet::new(), &[Some((1, Nat::Strict)), Some((1, Nat::Strict))]);
    with_timeout(nodes[0].call(nodes[1].id(), Protocol::Rpc, 1)).await.unwrap();
}

#[tokio::test]
async fn connection_survives_relay_failure_and_nat_reset() {
    let internet = Internet::new();
    let nodes = cluster(&internet, &[None, None, Some((1, Nat::Strict)), Some((2, Nat::Strict))]);
    let mut conversation = Conversation::open(&nodes[2], &nodes[3]).await;
    let first = conversation.until(|path| path.punch_failed).await.via;

    internet.unplug(nodes.iter().find(|node| first == Via::Relay(node.id())).unwrap().address);
    conversation.until(|path| path.via != first).await;

    internet.reset(1);
    internet.reset(2);
    conversation.until(|path| path.round_trip.is_some()).await;
}

#[tokio::test]
async fn relay_serves_only_members_and_within_its_rate() {
    let internet = Internet::new();
    let nodes = cluster(&internet, &[None, Some((1, Nat::Strict)), Some((2, Nat::Strict))]);
    let mut conversation = Conversation::open(&nodes[1], &nodes[2]).await;
    conversation.until(|_| true).await;

    let relay = nodes[0].endpoint.router();
    let sender = nodes[1].endpoint.router();
    let to = *sender.addresses(nodes[2].id(), &[], &[]).last().unwrap();
    let relayed = || internet.bytes_into(2);

    // The relay handles datagrams in order, so it has seen them all once it responds to a call.
    let flood = async || {
        let before = relayed();
        sender.send(to, &vec![0; 500_000], 1000);
        with_timeout(nodes[1].call(nodes[0].id(), Protocol::Rpc, 1)).await.unwrap();
        relayed() - before
    };

    assert!(flood().await >= 500_000);

    relay.set_topology(Topology { relay_rate: 1, ..topology(&nodes, &[false, true, true]) });
    assert!(flood().await <= 3 * packets::BATCH_BYTES);

    relay.set_topology(topology(&nodes, &[false, true, true]));
    nodes[0].peers.replace(vec![nodes[0].peer(Role::Voter), nodes[2].peer(Role::Voter)], &[nodes[1].removed()]);
    // The router drops the link in a task of its own.
    with_timeout(async {
        while relay.paths().contains_key(&nodes[1].id()) {
            tokio::task::yield_now().await;
        }
    })
    .await;

    let before = relayed();
    sender.send(to, &vec![0; 500_000], 1000);
    with_timeout(nodes[2].call(nodes[0].id(), Protocol::Rpc, 1)).await.unwrap();
    assert!(relayed() - before < 50_000, "a former member's datagrams are not relayed");
}

#[tokio::test]
async fn uses_tcp_if_udp_gets_no_response() {
    let ca = authority();
    let nodes = [(); 3].map(|()| Node::start(&ca));
    nodes[0].endpoint.router().listen(Audience::Members);
    let blocked = TcpOnly::start(nodes[0].address);

    for (index, node) in nodes.iter().enumerate() {
        // Only the relay has an address, and the second member reaches it only over TCP.
        let address = if index == 1 { blocked.address } else { nodes[0].address };
        let relay = crate::Peer { addresses: vec![address], ..nodes[0].peer(Role::Voter) };
        let closed = nodes[1..].iter().map(|node| crate::Peer { addresses: Vec::new(), ..node.peer(Role::Voter) });
        node.peers.replace(closed.chain([relay]).collect(), &[]);
        node.endpoint.router().set_topology(topology(&nodes, &[false, true, true]));
        serve_echo(&node.endpoint, Protocol::Rpc);
    }

    // On loopback the first dial may time out while TCP comes up, so wait for the link first.
    let router = nodes[1].endpoint.router();
    wait_until(|| router.paths().get(&nodes[0].id()).map(|path| path.via) == Some(Via::Tcp(blocked.address))).await;

    Conversation::open(&nodes[2], &nodes[1]).await.until(|_| true).await;
    Conversation::open(&nodes[0], &nodes[1]).await.until(|path| matches!(path.via, Via::Tcp(_))).await;
}

#[tokio::test]
async fn open_member_that_loses_udp_reaches_a_relay_over_tcp() {
    let ca = authority();
    let nodes = [(); 2].map(|()| Node::start(&ca));
    let [relay, caller] = &nodes;
    relay.endpoint.router().listen(Audience::Members);
    serve_echo(&relay.endpoint, Protocol::Rpc);

    let blocked = TcpOnly::start(relay.address);
    let unreachable = crate::Peer { addresses: Vec::new(), ..caller.peer(Role::Voter) };
    relay.peers.replace(vec![relay.peer(Role::Voter), unreachable], &[]);
    let through_tcp = crate::Peer { addresses: vec![blocked.address], ..relay.peer(Role::Voter) };
    caller.peers.replace(vec![through_tcp, caller.peer(Role::Voter)], &[]);
    nodes.iter().for_each(|node| node.endpoint.router().set_topology(topology(&nodes, &[false, false])));

    // This dial brings the link up. On a busy machine it may time out first.
    let _ = caller.call(relay.id(), Protocol::Rpc, 1).await;
    with_timeout(caller.endpoint.router().moved_to_tcp()).await;
    Conversation::open(caller, relay).await.until(|path| path.via == Via::Tcp(blocked.address)).await;
}
