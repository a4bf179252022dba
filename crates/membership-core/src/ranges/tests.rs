//! Tests adding pod ranges to an existing cluster.

use store::{Command, Entry, Outcome, RequestId, State};

use super::*;
use crate::{Member, Role, bootstrap, fixture};

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

/// Builds a cluster with one machine at 192.168.1.5 and pods in 10.42.0.0/23, which fits two nodes.
fn bootstrapped() -> State {
    let cluster = Cluster {
        id: "c1".into(),
        incarnation: 0,
        pod_ranges: vec![net("10.42.0.0/23")],
        service_ranges: vec![net("10.43.0.0/16")],
        node_prefix: 24,
        domain: "cluster.local".into(),
        quic_overlay: true,
    };
    let addresses = vec!["192.168.1.5:7443".parse().unwrap()];
    let first = Member { addresses, pod_ranges: vec![net("10.42.0.0/24")], ..fixture::member(1, Role::Voter) };
    let mut state = State::default();
    state.apply(Entry { index: 1, term: 1 }, &bootstrap(&cluster, &first, &[], RequestId(1)));
    state
}

fn put_in(state: &mut State, index: u64, (guards, ops): (Vec<Guard>, Vec<Op>)) -> bool {
    let command = Command { request: RequestId(index.into()), guards, ops };
    matches!(state.apply(Entry { index, term: 1 }, &command).outcome, Outcome::Applied { .. })
}

#[test]
fn rejects_invalid_ranges_with_reason() {
    let view = bootstrapped().view();
    for (range, prefix, message) in [
        ("10.42.1.0/24", None, "10.42.1.0/24 overlaps with 10.42.0.0/23, which is in use: pod range"),
        ("10.0.0.0/8", None, "10.0.0.0/8 overlaps with 10.42.0.0/23, which is in use: pod range"),
        ("10.43.9.0/24", None, "10.43.9.0/24 overlaps with 10.43.0.0/16, which is in use: Service range"),
        ("192.168.0.0/16", None, "192.168.0.0/16 overlaps with 192.168.1.5/32, which is in use: node address"),
        ("10.44.0.0/25", None, "a node's range in 10.44.0.0/25 must be a /25 to /30"),
        ("10.44.0.0/12", Some(16), "a node's range in 10.32.0.0/12 must be a /17 to /30"),
        ("10.44.0.0/16", Some(31), "a node's range in 10.44.0.0/16 must be a /17 to /30"),
        ("fd44::/48", Some(80), "a node's range in fd44::/48 must be a /64 to /64"),
        ("10.45.1.0/24", None, "10.45.1.0/24 overlaps with 10.45.0.0/16, which is in use: Service range"),
    ] {
        let refused = add(&view, net(range), prefix, &[net("10.45.0.0/16")]).unwrap_err();
        assert_eq!(refused.to_string(), message);
    }
}

#[test]
fn allocates_from_added_range() {
    let mut state = bootstrapped();
    let mut taken = BTreeSet::from([net("10.42.0.0/24"), net("10.42.1.0/24")]);
    assert_eq!(free(&pools(&state.view()), &taken), None);

    let more = add(&state.view(), net("10.44.0.9/22"), Some(25), &[]).unwrap();
    assert!(put_in(&mut state, 2, more.clone()));
    assert!(!put_in(&mut state, 3, more), "a command built from an older view does not undo it");

    for expected in ["10.44.0.0/25", "10.44.0.128/25"] {
        let free = free(&pools(&state.view()), &taken).unwrap();
        assert_eq!(free, [net(expected)]);
        taken.extend(free);
    }
    assert_eq!(pools(&state.view())[1].nodes_max(), 8);
}

#[test]
fn number_of_added_pools_is_limited() {
    let mut state = bootstrapped();
    for number in 0..ADDED_MAX as u64 {
        let transaction = add(&state.view(), net(&format!("10.50.{number}.0/24")), None, &[]).unwrap();
        assert!(put_in(&mut state, number + 2, transaction));
    }

    assert_eq!(add(&state.view(), net("10.51.0.0/24"), None, &[]), Err(RangeError::TooMany));
}

#[test]
fn existing_members_get_added_family() {
    let mut state = bootstrapped();
    let members = |state: &State| crate::member::members(&state.view());
    assert_eq!(
        assign_missing_ranges(&state.view(), &members(&state)),
        None,
        "no member lacks a family that the cluster does not have"
    );

    let six = add(&state.view(), net("fd42::/48"), None, &[]).unwrap();
    assert!(put_in(&mut state, 2, six));

    let given = assign_missing_ranges(&state.view(), &members(&state)).unwrap();
    assert!(put_in(&mut state, 3, given.clone()) && !put_in(&mut state, 4, given), "once");
    assert_eq!(members(&state)[0].pod_ranges, [net("10.42.0.0/24"), net("fd42::/64")]);
    assert_eq!(assign_missing_ranges(&state.view(), &members(&state)), None);
}

#[test]
fn node_gets_range_of_each_family_in_bootstrap_order() {
    let pool = |range, node_prefix| Pool { range: net(range), node_prefix };
    let pools = [pool("fd42::/48", 64), pool("10.42.0.0/24", 24), pool("10.44.0.0/24", 25)];
    let taken = BTreeSet::from([net("10.42.0.0/24")]);
    assert_eq!(free(&pools, &taken), Some(vec![net("fd42::/64"), net("10.44.0.0/25")]));
}
