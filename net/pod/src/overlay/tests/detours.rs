//! Tests that pod traffic takes a third node while the path between two nodes is broken.

use std::process::Command;

use net_cluster::router::{Topology, Via};

use super::*;

fn shell(node: &Node, script: &str) {
    let status = node.machine.run(|| Command::new("sh").args(["-ec", script]).status());
    assert!(status.unwrap().success(), "{script}");
}

fn router(node: &Node) -> Arc<Router> {
    node.overlay().router().upgrade().unwrap()
}

/// Starts three nodes with a link between each two. The link to node N is called `toN`.
fn triangle(mode: TransportMode) -> [Node; 3] {
    let mut nodes = [1, 2, 3].map(|number| Node::new(number, 1414));
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        nodes[one].machine.connect(&nodes[other].machine, 1500, &[], &[]);

        for (near, far) in [(&nodes[one], nodes[other].number), (&nodes[other], nodes[one].number)] {
            shell(near, &format!("ip link set up0 down; ip link set up0 name to{far}; ip link set to{far} up"));
            shell(near, &format!("ip address add 192.0.2.{} peer 192.0.2.{far} dev to{far}", near.number));
        }
    }

    let peers: Vec<_> = nodes.iter().map(Node::as_peer).collect();
    for node in &mut nodes {
        node.mode = mode;
        node.peers.send_replace(peers.clone());
        node.start();
        router(node).set_topology(Topology { relays_detours: true, relay_rate: 1 << 30, ..Topology::default() });
    }
    nodes
}

fn transfer_both_ways(a: &Node, b: &Node) {
    for (from, to) in [(a, b), (b, a)] {
        let source = from.pod.stream_within(TIMEOUT, &to.pod, to.addresses()[0], 200_000);
        assert_eq!(source.unwrap(), from.addresses()[0]);
    }
}

fn check_detour(mode: TransportMode) {
    let [a, b, relay] = triangle(mode);
    a.await_path(b.id(), PathState::Alive);
    b.await_path(a.id(), PathState::Alive);

    // Only one direction fails, so only one end notices.
    shell(&a, "nft 'table ip cut { chain input { type filter hook input priority 0; iifname to2 drop; }; }'");
    transfer_both_ways(&a, &b);
    assert_eq!(router(&a).paths()[&b.id()].via, Via::Relay(relay.id()));
    assert_eq!(count(&relay.overlay().counters().received), 0, "the relay decrypts nothing");

    shell(&a, "nft delete table ip cut");
    let repaired = Instant::now();
    while router(&a).detour_flag().is_set() || router(&b).detour_flag().is_set() {
        assert!(repaired.elapsed() < TIMEOUT, "the detour did not end");
        transfer_both_ways(&a, &b);
    }

    drop(relay);
    transfer_both_ways(&a, &b);
}

#[test]
fn quic_takes_a_detour_and_returns_as_root() {
    check_detour(TransportMode::Quic);
}

#[test]
fn gso_takes_a_detour_and_returns_as_root() {
    check_detour(TransportMode::Joined);
}
