//! Tests the promise that clients are served again within 15 s.

use super::*;
use crate::judge::served::Unavoidable::{ClientOnFaultyNode, NoQuorum, OnlyHolder, OnlyPod, OnlyRelay};
use crate::judge::served::unavoidable;

fn everywhere() -> Target {
    Target::Service(Backend::Everywhere)
}

#[test]
fn requests_after_the_limit_must_succeed_whatever_status_lists() {
    // The fault lasts from 9 s until 9 s + `lasted`. Requests are sent at 0 s, 10 s, 20 s and so on.
    let cases = [
        ("served in time", everywhere(), 85, ".xx..........", KEPT),
        ("a total outage", Target::Pool, 85, ".xxxxxxxxx...", BROKEN),
        ("served late", Target::ApiAddress, 85, ".xxx.........", BROKEN),
        ("three requests in ten fail", everywhere(), 85, ".x..x..x.x...", BROKEN),
        ("a second outage", Target::Api, 85, ".x....xx.....", BROKEN),
        ("one stray failure", Target::Api, 85, ".x....x......", MARGINAL),
        ("the repair costs 6 s", everywhere(), 85, ".x........x..", KEPT),
        ("the repair costs 16 s", everywhere(), 85, ".x........xx.", BROKEN),
        ("the checker was starved", everywhere(), 85, ".xxsssssss...", UNKNOWN),
        ("only excused clients", Target::Service(victim()), 85, ".xxxxxxxxx...", UNKNOWN),
        ("a stalled connection", Target::Talking(Backend::On("node-3".into())), 85, ".xxxx........", MARGINAL),
        ("a short fault", everywhere(), 8, ".xx..", ABSENT),
        ("an outage that outlasts a short fault", everywhere(), 8, ".xxx.", BROKEN),
    ];

    let listed = "ppppppppppppp";
    for (case, target, lasted, attempts, expected) in cases {
        let observations = observe(target, attempts, [listed, listed]);
        assert_eq!(outcome(Promise::SERVED, &incident(Impact::Other, lasted), &observations), expected, "{case}");
    }
}

#[test]
fn stray_failures_of_several_clients_add_up() {
    let mut observations = observe(everywhere(), "....x......", ["", ""]);
    let other = observe(everywhere(), ".......x...", ["", ""]).attempts.into_values().next().unwrap();
    observations.attempts.insert(Client { node: "node-3".into(), target: everywhere() }, other);

    assert_eq!(outcome(Promise::SERVED, &incident(Impact::Other, 85), &observations), BROKEN);
}

#[test]
fn promise_needs_a_single_fault_and_discounts_stalls() {
    let mut observations = observe(everywhere(), ".xxx.......", ["", ""]);
    let single = incident(Impact::Other, 85);

    let double = Incident { victims: vec!["node-2".into(), "node-3".into()], ..single.clone() };
    assert_eq!(outcome(Promise::SERVED, &double, &observations), ABSENT);

    observations.stalls.push(seconds(12)..seconds(18));
    assert_eq!(outcome(Promise::SERVED, &single, &observations), KEPT);
}

#[test]
fn failure_is_unavoidable_only_without_a_healthy_client_server_quorum_and_path() {
    let fault = |scope| Incident { scope, ..incident(Impact::Other, 45) };
    let no_quorum = || Incident { keeps_quorum: false, ..fault(Scope::Node) };
    let no_relay = || Incident { keeps_paths: false, ..fault(Scope::Node) };
    let whole_lan = || Incident { victims: layout().pool_nodes, ..fault(Scope::Node) };

    let cases = [
        (fault(Scope::Node), "node-1", everywhere(), None),
        (fault(Scope::Node), "node-1", Target::Api, None),
        (fault(Scope::Node), "(outside)", Target::ApiAddress, None),
        (fault(Scope::Node), "node-2", everywhere(), Some(ClientOnFaultyNode)),
        (fault(Scope::Node), "node-1", Target::Ingress(victim()), Some(OnlyPod)),
        (fault(Scope::Node), "node-1", Target::Volume, Some(OnlyPod)),
        (fault(Scope::Control), "node-1", Target::Service(victim()), None),
        (fault(Scope::Control), "node-2", everywhere(), None),
        (fault(Scope::Control), "node-2", Target::Api, Some(ClientOnFaultyNode)),
        (fault(Scope::Path), "node-2", Target::Api, None),
        (fault(Scope::Path), "node-1", Target::Download(victim()), None),
        (no_quorum(), "(outside)", Target::ApiAddress, Some(NoQuorum)),
        (no_quorum(), "(outside)", Target::Pool, None),
        (no_quorum(), "node-1", Target::ClusterDns, None),
        (no_relay(), "node-1", everywhere(), Some(OnlyRelay)),
        (whole_lan(), "(outside)", Target::Pool, Some(OnlyHolder)),
    ];

    for (incident, node, target, expected) in cases {
        let client = Client { node: node.into(), target };
        assert_eq!(unavoidable(&incident, &layout(), &client), expected, "{client}: {incident:?}");
    }
}
