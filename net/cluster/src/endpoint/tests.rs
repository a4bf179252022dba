//! Tests endpoint authorization and membership changes over real QUIC on loopback.

use std::time::SystemTime;

use futures::future::join_all;
use tokio::sync::mpsc;

use super::*;
use crate::testing::{Node, authority, introduce, serve_echo, voters, with_timeout};
use crate::{Peer, Role};

fn serve_all(node: &Node) {
    for protocol in [Protocol::Raft, Protocol::Rpc, Protocol::Pipe] {
        serve_echo(&node.endpoint, protocol);
    }
}

#[tokio::test]
async fn pinned_peers_call_each_other() {
    let nodes = voters(&authority(), 2);
    nodes.iter().for_each(serve_all);
    for (from, to) in [(0, 1), (1, 0)] {
        let from = &nodes[from];
        let to = &nodes[to];
        let response = with_timeout(from.call(to.id(), Protocol::Raft, 7)).await.unwrap();
        assert_eq!(response, format!("hello 7 {}", from.id()));
    }
    with_timeout(nodes[0].endpoint.close()).await;
}

#[tokio::test]
async fn heartbeats_need_an_open_connection() {
    let nodes = voters(&authority(), 2);
    let (heartbeat_tx, mut heartbeat_rx) = mpsc::channel(2);
    serve_echo(&nodes[1].endpoint, Protocol::Raft);
    let record = move |from, payload| heartbeat_tx.try_send((from, payload)).unwrap();
    nodes[1].endpoint.handlers().heartbeats(Protocol::Raft, record);

    let from = &nodes[0];
    let to = nodes[1].id();
    assert!(!from.endpoint.send_heartbeat(to, Protocol::Raft, 1), "there is no connection yet");
    with_timeout(from.call(to, Protocol::Raft, 7)).await.unwrap();
    for payload in [2, 3] {
        assert!(from.endpoint.send_heartbeat(to, Protocol::Raft, payload));
        assert_eq!(with_timeout(heartbeat_rx.recv()).await, Some((from.id(), payload)));
    }
}

#[tokio::test]
async fn one_connection_makes_both_ends_responsive() {
    let nodes = voters(&authority(), 2);
    nodes.iter().for_each(serve_all);
    with_timeout(nodes[0].call(nodes[1].id(), Protocol::Rpc, 7)).await.unwrap();

    for (node, peer) in [(&nodes[0], nodes[1].id()), (&nodes[1], nodes[0].id())] {
        let monitor = node.endpoint.liveness();
        with_timeout(monitor.responsive().wait_for(|members| members.contains(&peer))).await.unwrap();
        assert!(node.endpoint.outdated().current().is_empty());
    }
}

/// The probe relies on a side effect in quinn, which an upgrade could remove.
#[tokio::test]
async fn every_probe_sends_a_frame() {
    let nodes = voters(&authority(), 2);
    let connection = with_timeout(nodes[0].endpoint.shared.pool.connect_unpooled(nodes[1].id())).await.unwrap();

    for _ in 0..3 {
        let before = connection.stats().frame_tx.max_data;
        transport::probe(&connection);

        let sent = async {
            while connection.stats().frame_tx.max_data == before {
                tokio::task::yield_now().await;
            }
        };
        with_timeout(sent).await;
    }
}

#[tokio::test]
async fn node_can_call_itself() {
    let nodes = voters(&authority(), 1);
    serve_all(&nodes[0]);
    with_timeout(nodes[0].call(nodes[0].id(), Protocol::Pipe, 0)).await.unwrap();
}

#[tokio::test]
async fn rejects_unknown_key_on_all_protocols() {
    let ca = authority();
    let nodes = [Node::start(&ca), Node::start(&ca)];
    serve_all(&nodes[0]);
    // This node knows the member and has a certificate from the same CA, but is not a member.
    nodes[1].peers.replace(vec![nodes[0].peer(Role::Voter)], &[]);
    for protocol in [Protocol::Raft, Protocol::Rpc, Protocol::Pipe] {
        assert!(with_timeout(nodes[1].call(nodes[0].id(), protocol, 0)).await.is_err(), "{protocol:?}");
    }
}

#[tokio::test]
async fn rejects_server_with_wrong_key() {
    let ca = authority();
    let nodes = voters(&ca, 2);
    serve_all(&nodes[1]);

    let impostor = Node::start(&ca);
    let claimed = Peer { addresses: vec![nodes[1].address], ..impostor.peer(Role::Voter) };
    nodes[0].peers.replace(vec![nodes[0].peer(Role::Voter), claimed], &[]);

    let error = with_timeout(nodes[0].call(impostor.id(), Protocol::Raft, 0)).await.unwrap_err();
    assert!(error.contains("unreachable"), "{error}");
}

#[tokio::test]
async fn declared_callers_are_enforced_per_role() {
    let nodes = voters(&authority(), 2);
    serve_all(&nodes[0]);
    for (role, protocol, method, expect) in [
        (Role::Worker, Protocol::Raft, 1, false),
        (Role::Worker, Protocol::Rpc, 0x100, false),
        (Role::Worker, Protocol::Rpc, 1, true),
        (Role::Standby, Protocol::Raft, 1, true),
        (Role::Standby, Protocol::Rpc, 0x100, false),
        (Role::Voter, Protocol::Rpc, 0x100, true),
        (Role::Worker, Protocol::Rpc, 0x200, false),
        (Role::Voter, Protocol::Rpc, 0x200, true),
        (Role::Voter, Protocol::Rpc, 0x300, false),
    ] {
        nodes[0].peers.replace(vec![nodes[1].peer(role)], &[]);
        // The first call may use the connection that the last change closed.
        let _ = with_timeout(nodes[1].call(nodes[0].id(), protocol, method)).await;
        let response = with_timeout(nodes[1].call(nodes[0].id(), protocol, method)).await;
        assert_eq!(response.is_ok(), expect, "{role:?} {protocol:?} {method:#x}: {response:?}");
    }
}

#[tokio::test]
async fn rejects_removed_peer_immediately_and_permanently() {
    let nodes = voters(&authority(), 2);
    nodes.iter().for_each(serve_all);

    let mut open = with_timeout(nodes[1].endpoint.open(nodes[0].id(), Protocol::Rpc, Method(1))).await.unwrap();
    with_timeout(open.send(b"hello")).await.unwrap();
    with_timeout(open.receive()).await.unwrap().unwrap();
    with_timeout(nodes[0].call(nodes[1].id(), Protocol::Rpc, 1)).await.unwrap();

    let gone = [nodes[1].removed()];
    nodes[0].peers.replace(vec![nodes[0].peer(Role::Voter)], &gone);
    assert!(with_timeout(open.receive()).await.is_err(), "the open stream is closed");
    assert!(with_timeout(nodes[1].call(nodes[0].id(), Protocol::Rpc, 1)).await.is_err());
    let error = with_timeout(nodes[0].call(nodes[1].id(), Protocol::Rpc, 1)).await.unwrap_err();
    assert!(error.contains("not a member"), "{error}");

    introduce(&nodes.iter().collect::<Vec<_>>(), &[]);
    assert!(
        with_timeout(nodes[1].call(nodes[0].id(), Protocol::Rpc, 1)).await.is_err(),
        "a later update changes nothing"
    );
}

#[tokio::test]
async fn members_ignore_certificate_expiry() {
    let ca = authority();
    let old = SystemTime::now() - Duration::from_secs(5 * 365 * 24 * 3600);
    let identity = || Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap());
    let any = || "127.0.0.1:0".parse().unwrap();
    let nodes = [Node::start_as(&ca, identity(), any(), old), Node::start_as(&ca, identity(), any(), old)];

    introduce(&nodes.iter().collect::<Vec<_>>(), &[]);
    serve_all(&nodes[0]);
    with_timeout(nodes[1].call(nodes[0].id(), Protocol::Raft, 1)).await.unwrap();
}

#[tokio::test]
async fn reconnects_to_crashed_peer_before_idle_timeout() {
    let ca = authority();
    let crashing = tokio::runtime::Runtime::new().unwrap();
    let client = Node::start(&ca);
    let old = start_on(&crashing, || Node::start(&ca));
    introduce(&[&client, &old], &[]);
    serve_all(&old);

    let id = old.id();
    let address = old.address;
    let identity = old.identity.clone();
    with_timeout(client.call(id, Protocol::Raft, 1)).await.unwrap();

    // Abort its tasks without closing connections.
    let ended = tokio::task::spawn_blocking(move || crashing.shutdown_timeout(Duration::from_secs(5)));
    with_timeout(ended).await.unwrap();
    drop(old);

    let again = Node::start_as(&ca, identity, address, SystemTime::now());
    again.peers.replace(vec![client.peer(Role::Voter)], &[]);
    serve_all(&again);

    let started = std::time::Instant::now();
    with_timeout(async { while client.call(id, Protocol::Raft, 1).await.is_err() {} }).await;
    assert!(started.elapsed() < Duration::from_secs(4), "the restarted node should reset the old connection");
}

/// Runs `start` inside another runtime.
fn start_on<T>(runtime: &tokio::runtime::Runtime, start: impl FnOnce() -> T) -> T {
    let _guard = runtime.enter();
    start()
}

#[tokio::test]
async fn falls_back_to_second_address() {
    let nodes = voters(&authority(), 2);
    serve_all(&nodes[0]);

    // A bound socket that never responds.
    let dead = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut peer = nodes[0].peer(Role::Voter);
    peer.addresses.insert(0, dead.local_addr().unwrap());
    nodes[1].peers.replace(vec![peer], &[]);

    with_timeout(nodes[1].call(nodes[0].id(), Protocol::Raft, 1)).await.unwrap();
}

#[tokio::test]
async fn many_calls_share_one_connection() {
    let nodes = voters(&authority(), 2);
    serve_all(&nodes[0]);
    let calls = (0..300).map(|_| nodes[1].call(nodes[0].id(), Protocol::Rpc, 0x100));
    for response in with_timeout(join_all(calls)).await {
        response.unwrap();
    }
    assert_eq!(nodes[1].endpoint.shared.endpoint.open_connections(), 1);
}

#[tokio::test]
async fn enforces_frame_size_limit() {
    let nodes = voters(&authority(), 2);
    serve_all(&nodes[0]);
    let mut channel = with_timeout(nodes[1].endpoint.open(nodes[0].id(), Protocol::Raft, Method(1))).await.unwrap();

    let frame = vec![b'x'; 15 << 20];
    with_timeout(channel.send(&frame)).await.unwrap();
    let response = with_timeout(channel.receive()).await.unwrap().unwrap();
    assert!(response.starts_with(&frame));
    assert!(with_timeout(channel.send(&vec![0; 17 << 20])).await.is_err());
}

#[tokio::test]
async fn unserved_protocol_closes_the_stream() {
    let nodes = voters(&authority(), 2);
    assert!(with_timeout(nodes[1].call(nodes[0].id(), Protocol::Raft, 1)).await.is_err());
}
