//! Tests the responses to challenges, and searches between real endpoints.

use std::net::SocketAddr;
use std::time::SystemTime;

use super::challenge::{Challenger, Responder};
use super::{Duplicate, Search};
use crate::crypto::ca::Ca;
use crate::router::Topology;
use crate::testing::{Node, TIMEOUT, authority, voters};
use crate::{Identity, Peer, Role};

#[test]
fn only_a_holder_of_the_key_can_respond() {
    let identity = Identity::ephemeral(&mut rand::rng()).unwrap();
    let issuer = Challenger::new(&identity);
    let copy = Challenger::new(&identity);
    let witness = Challenger::new(&Identity::ephemeral(&mut rand::rng()).unwrap());
    let earlier = issuer.issue();
    let nonce = issuer.issue();

    let cases = [
        ("this process", issuer.respond(&nonce), Some(Responder::Issuer)),
        ("a copy", copy.respond(&nonce), Some(Responder::Other)),
        ("another key", witness.respond(&nonce), None),
        ("a copy's earlier response", copy.respond(&earlier), None),
        ("this process's late response", issuer.respond(&earlier), None),
    ];
    for (case, tag, expected) in cases {
        assert_eq!(issuer.verify(&nonce, tag.as_ref()), expected, "{case}");
    }
}

/// Starts a node with the identity of `original` at another address.
fn copy_of(ca: &Ca, original: &Node, members: Vec<Peer>) -> Node {
    let copy = Node::start_as(ca, original.identity.clone(), "127.0.0.1:0".parse().unwrap(), SystemTime::now());
    copy.peers.replace(members, &[]);
    copy
}

async fn search(node: &Node, recorded: SocketAddr) -> Option<Duplicate> {
    let topology = Topology::default();
    let search = Search { recorded: &[recorded], topology: &topology, is_announced: false, time_limit: TIMEOUT };
    node.endpoint.find_duplicate(search).await
}

#[tokio::test]
async fn copy_finds_its_original_without_a_witness_until_it_stops() {
    let ca = authority();
    let original = voters(&ca, 1).remove(0);
    let copy = copy_of(&ca, &original, vec![original.peer(Role::Voter)]);

    assert_eq!(search(&copy, original.address).await, Some(Duplicate::At(original.address)));
    assert_eq!(search(&original, original.address).await, None);

    original.endpoint.close().await;
    assert_eq!(search(&copy, original.address).await, None, "a moved disk is not a copy");
}

#[tokio::test]
async fn witness_finds_a_holder_at_an_address_that_the_copy_does_not_know() {
    let ca = authority();
    let nodes = voters(&ca, 2);
    let original = &nodes[0];
    let witness = &nodes[1];
    let copy = copy_of(&ca, original, vec![original.peer(Role::Voter), witness.peer(Role::Voter)]);

    assert_eq!(search(&copy, copy.address).await, Some(Duplicate::ReachedBy(witness.peer(Role::Voter).name)));
    assert!(witness.endpoint.hints().of(original.id()).is_empty(), "the witness must not learn the copy's address");
    assert_eq!(search(original, original.address).await, None);
}
