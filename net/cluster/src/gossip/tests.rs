//! Tests discovery, crash detection and membership filtering with three nodes over real QUIC.

use std::time::Instant;

use super::*;
use crate::testing::{Node, authority, introduce, voters, with_timeout};
use crate::{Protocol, Removed, Role};

fn start(node: &Node, generation: u64) -> Gossip {
    start_among(node, generation, watch::Sender::new(false).subscribe())
}

fn start_among(node: &Node, generation: u64, voters_only: watch::Receiver<bool>) -> Gossip {
    let (cluster, interval) = ("test/1".into(), Duration::from_millis(100));
    let config = GossipConfig { id: node.id(), cluster, generation, interval, voters_only };
    let gossip = Gossip::start(config, Arc::new(node.endpoint.clone()), node.peers.clone());
    node.endpoint.serve(Protocol::Gossip, gossip.handler());
    gossip
}

fn ids<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> BTreeSet<NodeId> {
    nodes.into_iter().map(Node::id).collect()
}

async fn until_live(gossip: &Gossip, expect: &BTreeSet<NodeId>) {
    with_timeout(gossip.live().wait_for(|live| live == expect)).await.unwrap();
}

#[tokio::test]
async fn three_nodes_converge_and_detect_a_crash() {
    let nodes = voters(&authority(), 3);
    let mut gossips: Vec<_> = nodes.iter().map(|node| start(node, 1)).collect();
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes)).await;
    }

    let crashed = gossips.pop().unwrap();
    let started = Instant::now();
    drop(crashed);
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes[..2])).await;
    }
    println!("crash seen after {:?}", started.elapsed());

    gossips.push(start(&nodes[2], 2));
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes)).await;
    }
}

#[tokio::test]
async fn heartbeats_keep_node_live_despite_rare_gossip() {
    let nodes = voters(&authority(), 2);
    let gossips: Vec<_> = nodes.iter().map(|node| start(node, 1)).collect();
    until_live(&gossips[0], &ids(&nodes)).await;
    let mut live = gossips[0].live();
    live.mark_unchanged();
    // Several times chitchat's failure detection timeout.
    let doubted = tokio::time::timeout(HEARTBEAT_INTERVAL * 6, live.changed()).await;
    assert!(doubted.is_err(), "{:?}", live.borrow());
}

#[tokio::test]
async fn only_members_are_live() {
    let ca = authority();
    let nodes = voters(&ca, 3);
    let gossips: Vec<_> = nodes.iter().map(|node| start(node, 1)).collect();
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes)).await;
    }
    // The second node still has the third as a member and relays its state. The first does not.
    nodes[0].peers.replace(
        nodes[..2].iter().map(|node| node.peer(Role::Voter)).collect(),
        &[Removed { id: nodes[2].id(), key: nodes[2].identity.fingerprint() }],
    );
    until_live(&gossips[0], &ids(&nodes[..2])).await;
    assert!(gossips[1].live().borrow().contains(&nodes[2].id()));
}

#[tokio::test]
async fn discovers_member_that_joins_later() {
    let ca = authority();
    let nodes = [Node::start(&ca), Node::start(&ca)];
    let gossips: Vec<_> = nodes.iter().map(|node| start(node, 1)).collect();
    until_live(&gossips[0], &ids(&nodes[..1])).await;
    introduce(&nodes.iter().collect::<Vec<_>>(), &[]);
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes)).await;
    }
}

#[tokio::test]
async fn non_voter_does_not_gossip_until_promoted() {
    let nodes = voters(&authority(), 3);
    let with_last = |role| {
        let members = nodes[..2].iter().map(|node| node.peer(Role::Voter)).chain([nodes[2].peer(role)]);
        let members: Vec<_> = members.collect();
        nodes.iter().for_each(|node| _ = node.peers.replace(members.clone(), &[]));
    };
    with_last(Role::Worker);
    let voters_only = watch::Sender::new(false);
    let gossips: Vec<_> = nodes.iter().map(|node| start_among(node, 1, voters_only.subscribe())).collect();
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes)).await;
    }
    voters_only.send_replace(true);
    until_live(&gossips[0], &ids(&nodes[..2])).await;
    until_live(&gossips[1], &ids(&nodes[..2])).await;
    until_live(&gossips[2], &ids(&nodes[2..])).await;
    with_last(Role::Voter);
    for gossip in &gossips {
        until_live(gossip, &ids(&nodes)).await;
    }
}

#[tokio::test]
async fn restarts_after_failure() {
    let ca = authority();
    let nodes = voters(&ca, 2);
    let gossips: Vec<_> = nodes.iter().map(|node| start(node, 1)).collect();
    until_live(&gossips[1], &ids(&nodes)).await;
    gossips[0].fault.notify_one();
    // Discovering a new member shows that gossip is running.
    let later = Node::start(&ca);
    introduce(&[&nodes[0], &later], &[]);
    let _gossip = start(&later, 1);
    until_live(&gossips[0], &ids([&nodes[0], &later])).await;
}
