//! Tests the hint table, and real loopback endpoints that change address.

use std::net::UdpSocket;
use std::time::SystemTime;

use super::*;
use crate::crypto::ca::Ca;
use crate::testing::{Node, authority, introduce, serve_echo, voters, with_timeout};
use crate::{KeyFingerprint, Peer, Protocol, Role};

const MEMBER: NodeId = NodeId(2);

fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

/// A voter at this address, and [`MEMBER`], a worker that claims to be on loopback as well.
fn table(voter: &str) -> Arc<Hints> {
    let peer = |id: u8, role, at: &[&str]| Peer {
        id: NodeId(id.into()),
        key: KeyFingerprint([id; 32]),
        addresses: addresses(at),
        role,
        name: format!("n{id}"),
    };
    let peers = PeerTable::new();
    peers.replace(vec![peer(1, Role::Voter, &[voter]), peer(2, Role::Worker, &["10.0.0.2:1", "127.0.0.2:1"])], &[]);
    let hints = Hints::new(peers);
    hints.set_reserved(vec!["10.43.0.0/16".parse().unwrap()]);
    hints
}

#[test]
fn ignores_invalid_addresses() {
    let rows = [
        ("10.0.0.1:1", "10.0.9.2:1", Some("10.0.9.2:1")),
        ("10.0.0.1:1", "[::ffff:10.0.9.2]:1", Some("10.0.9.2:1")),
        ("10.0.0.1:1", "10.0.0.2:1", None),
        ("10.0.0.1:1", "10.0.9.2:0", None),
        ("10.0.0.1:1", "10.43.0.1:443", None),
        ("10.0.0.1:1", "169.254.1.1:1", None),
        ("10.0.0.1:1", "224.0.0.1:1", None),
        ("10.0.0.1:1", "127.0.0.9:1", None),
        ("127.0.0.1:1", "127.0.0.9:1", Some("127.0.0.9:1")),
    ];
    for (voter, hint, expected) in rows {
        let hints = table(voter);
        hints.add(MEMBER, Source::Observed, &addresses(&[hint]));
        hints.add(NodeId(99), Source::Observed, &addresses(&[hint]));
        assert_eq!(hints.of(MEMBER), addresses(expected.as_slice()), "{hint} with a voter at {voter}");
        assert_eq!(hints.of(NodeId(99)), [], "not a member");
    }
}

#[tokio::test(start_paused = true)]
async fn hints_are_bounded_and_rate_limited_per_source() {
    let hints = table("10.0.0.1:1");
    hints.add(MEMBER, Source::Observed, &addresses(&["10.1.0.1:1"]));
    hints.add(MEMBER, Source::Announced, &addresses(&["10.2.0.1:1", "10.2.0.2:1", "10.2.0.3:1"]));
    hints.add(MEMBER, Source::Announced, &addresses(&["10.3.0.1:1"]));
    assert_eq!(hints.of(MEMBER), addresses(&["10.2.0.1:1", "10.2.0.2:1", "10.1.0.1:1"]));
    tokio::time::advance(CHANGE_INTERVAL).await;
    hints.add(MEMBER, Source::Announced, &addresses(&["10.3.0.1:1"]));
    assert_eq!(hints.of(MEMBER), addresses(&["10.3.0.1:1", "10.1.0.1:1"]));
    hints.peers.replace(Vec::new(), &[]);
    hints.sweep();
    assert!(hints.all().is_empty());
}

#[test]
fn published_addresses_are_validated_and_outlast_other_hints() {
    let hints = table("10.0.0.1:1");
    assert!(!hints.set_published(MEMBER, &addresses(&["10.0.0.2:1", "127.0.0.2:1"])), "the recorded addresses");

    let published = addresses(&["10.43.0.1:443", "127.0.0.9:1", "10.1.0.1:1"]);
    assert!(hints.set_published(MEMBER, &published));
    assert!(!hints.set_published(MEMBER, &published));

    hints.add(MEMBER, Source::Observed, &addresses(&["10.2.0.1:1"]));
    assert_eq!(hints.of(MEMBER), addresses(&["10.1.0.1:1", "10.2.0.1:1"]));

    hints.clear(MEMBER);
    assert_eq!(hints.of(MEMBER), addresses(&["10.1.0.1:1"]));
}

fn serve(node: &Node) {
    serve_echo(&node.endpoint, Protocol::Raft);
    serve_echo(&node.endpoint, Protocol::Rpc);
}

/// Starts the same member on another port with its previous peer table. The old endpoint keeps running.
fn moved(ca: &Ca, old: &Node) -> Node {
    let node = Node::start_as(ca, old.identity.clone(), "127.0.0.1:0".parse().unwrap(), SystemTime::now());
    node.peers.replace(old.peers.load().iter().map(|peer| Peer::clone(peer)).collect(), &[]);
    serve(&node);
    node
}

/// Voters whose records all point at ports that never respond, except those of the first `unmoved` ones.
fn with_stale_records(ca: &Ca, count: usize, unmoved: usize) -> (Vec<Node>, UdpSocket) {
    let nodes = voters(ca, count);
    let dead = UdpSocket::bind("127.0.0.1:0").unwrap();
    let stale = |node: &Node| Peer { addresses: vec![dead.local_addr().unwrap()], ..node.peer(Role::Voter) };
    let mut records: Vec<_> = nodes[..unmoved].iter().map(|node| node.peer(Role::Voter)).collect();
    records.extend(nodes[unmoved..].iter().map(stale));
    nodes.iter().for_each(serve);
    nodes.iter().for_each(|node| drop(node.peers.replace(records.clone(), &[])));
    (nodes, dead)
}

#[tokio::test]
async fn a_member_is_dialed_where_its_last_connection_came_from() {
    let (nodes, _dead) = with_stale_records(&authority(), 2, 1);
    with_timeout(nodes[1].call(nodes[0].id(), Protocol::Raft, 1)).await.unwrap();
    assert_eq!(nodes[0].endpoint.hints().of(nodes[1].id()), [nodes[1].address]);
    with_timeout(nodes[0].call(nodes[1].id(), Protocol::Raft, 1)).await.unwrap();
}

#[tokio::test]
async fn hint_with_wrong_key_is_never_used() {
    let (nodes, _dead) = with_stale_records(&authority(), 3, 2);
    nodes[0].endpoint.hints().set_published(nodes[2].id(), &[nodes[1].address]);
    let error = with_timeout(nodes[0].call(nodes[2].id(), Protocol::Raft, 1)).await.unwrap_err();
    assert!(error.contains(&nodes[1].address.to_string()), "it was dialed, and rejected: {error}");
    assert!(with_timeout(nodes[0].endpoint.verify_addresses(nodes[2].id(), &[nodes[1].address])).await.is_err());
    with_timeout(nodes[1].endpoint.verify_addresses(nodes[2].id(), &[nodes[2].address])).await.unwrap();
}

#[tokio::test]
async fn a_changed_record_replaces_connections_to_the_old_address_and_clears_hints() {
    let ca = authority();
    let nodes = voters(&ca, 2);
    serve_echo(&nodes[1].endpoint, Protocol::Pipe);
    with_timeout(nodes[0].call(nodes[1].id(), Protocol::Pipe, 0)).await.unwrap();
    let new = moved(&ca, &nodes[1]);
    let mut changes = nodes[0].endpoint.hints().changes();
    introduce(&[&nodes[0], &new], &[]);
    with_timeout(changes.changed()).await.unwrap();
    assert_eq!(nodes[0].endpoint.hints().of(new.id()), [nodes[1].address]);
    // The old endpoint still responds, and must not win the next dial on a busy machine.
    let dead = UdpSocket::bind("127.0.0.1:0").unwrap();
    nodes[0].endpoint.hints().clear(new.id());
    nodes[0].endpoint.hints().add(new.id(), Source::Announced, &[dead.local_addr().unwrap()]);
    // Only the new endpoint does not serve this protocol.
    assert!(with_timeout(nodes[0].call(new.id(), Protocol::Pipe, 0)).await.is_err());
    assert_eq!(nodes[0].endpoint.hints().of(new.id()), []);
}
