//! Tests which addresses a member may record.

use super::*;
use crate::fixture;

fn at(ip: &str) -> Addresses {
    let with = |port| vec![SocketAddr::new(ip.parse().unwrap(), port)];
    Addresses { control: with(7443), api: with(6443), pods: with(7444) }
}

fn member(id: u64, role: Role, ip: &str) -> Member {
    at(ip).apply_to(&fixture::member(id, role))
}

fn outcome(member: &Member, requested: &Addresses, others: &[&Member]) -> &'static str {
    let reserved = ["10.42.0.0/16", "10.43.0.0/16", "fd00:43::/112"].map(|range| range.parse().unwrap());
    match validate(member, requested, others, &reserved) {
        Ok(()) => "ok",
        Err(AddressError::TooMany) => "too many",
        Err(AddressError::NotUnicast(_)) => "not unicast",
        Err(AddressError::Loopback(_)) => "loopback",
        Err(AddressError::Reserved(..)) => "reserved",
        Err(AddressError::Taken(..)) => "taken",
    }
}

#[test]
fn worker_cannot_record_foreign_addresses() {
    let others = [&member(1, Role::Voter, "10.0.0.1"), &member(2, Role::Worker, "10.0.0.2")];
    let worker = member(3, Role::Worker, "10.0.0.3");
    let rows = [
        ("10.0.0.3", "ok"),
        ("192.168.7.3", "ok"),
        ("fd00::3", "ok"),
        ("10.0.0.1", "taken"),
        ("10.0.0.2", "taken"),
        ("::ffff:10.0.0.1", "taken"),
        ("10.43.0.1", "reserved"),
        ("::ffff:10.43.0.1", "reserved"),
        ("fd00:43::1", "reserved"),
        ("10.42.1.7", "reserved"),
        ("127.0.0.1", "loopback"),
        ("::1", "loopback"),
        ("0.0.0.0", "not unicast"),
        ("169.254.1.1", "not unicast"),
        ("fe80::1", "not unicast"),
        ("224.0.0.1", "not unicast"),
        ("ff02::1", "not unicast"),
        ("255.255.255.255", "not unicast"),
    ];

    for (ip, expected) in rows {
        let own = Addresses::of(&worker);
        let new = at(ip);
        assert_eq!(outcome(&worker, &Addresses { control: new.control, ..own.clone() }, &others), expected, "{ip}");
        assert_eq!(outcome(&worker, &Addresses { pods: new.pods, ..own.clone() }, &others), expected, "pods at {ip}");

        let expected = if expected == "loopback" { "ok" } else { expected };
        assert_eq!(outcome(&worker, &Addresses { api: new.api, ..own }, &others), expected, "API at {ip}");
    }

    let many = Addresses { api: vec![worker.api_addresses[0]; ADDRESSES_MAX + 1], ..Addresses::of(&worker) };
    assert_eq!(outcome(&worker, &many, &others), "too many");

    let private_api = Member { api_addresses: at("127.0.0.1").api, ..worker };
    assert_eq!(outcome(&private_api, &at("127.0.0.1"), &others), "loopback", "only the API may be on loopback");
}

#[test]
fn voters_and_clusters_on_loopback_may_share_an_address() {
    let voter = member(1, Role::Voter, "10.0.0.1");
    assert_eq!(outcome(&voter, &at("10.0.0.2"), &[&member(2, Role::Worker, "10.0.0.2")]), "ok");
    assert_eq!(outcome(&voter, &at("10.43.0.1"), &[]), "reserved");

    let worker = member(2, Role::Worker, "127.0.0.2");
    assert_eq!(outcome(&worker, &at("127.0.0.1"), &[&member(1, Role::Voter, "127.0.0.1")]), "ok");
}

#[test]
fn workers_swap_addresses_by_releasing_them() {
    let first = member(1, Role::Worker, "10.0.0.1");
    let second = member(2, Role::Worker, "10.0.0.2");
    assert_eq!(outcome(&first, &at("10.0.0.2"), &[&second]), "taken");

    let first = Addresses::of(&first).retained_in(&at("10.0.0.2")).apply_to(&first);
    assert_eq!(Addresses::of(&first), Addresses::default());
    assert_eq!(outcome(&second, &at("10.0.0.1"), &[&first]), "ok");
    assert_eq!(outcome(&first, &at("10.0.0.2"), &[&at("10.0.0.1").apply_to(&second)]), "ok");
}

#[test]
fn address_may_be_shared_if_either_member_is_behind_a_nat() {
    let behind_nat = |mut member: Member| {
        member.reachability.barrier = Some(crate::reachability::Barrier::Nat);
        member
    };
    let worker = member(1, Role::Worker, "10.0.0.1");
    let holder = member(2, Role::Worker, "10.0.0.2");

    assert_eq!(outcome(&behind_nat(worker.clone()), &at("10.0.0.2"), &[&holder]), "ok");
    assert_eq!(outcome(&worker, &at("10.0.0.2"), &[&behind_nat(holder)]), "ok");
    assert!(needing_proof(&behind_nat(worker), &at("10.0.0.2")).is_empty());
}

#[test]
fn own_address_still_needs_a_port_and_counts_toward_the_limit() {
    let worker = member(1, Role::Worker, "10.0.0.1");
    let cases = [(0, 1, "not unicast"), (7443, ADDRESSES_MAX, "ok"), (7443, ADDRESSES_MAX + 1, "too many")];

    for (port, count, expected) in cases {
        let control = vec![SocketAddr::new(worker.addresses[0].ip(), port); count];
        assert_eq!(outcome(&worker, &Addresses { control, ..Addresses::of(&worker) }, &[]), expected, "{count}");
    }
}

#[test]
fn only_new_control_address_of_non_voter_needs_proof() {
    let rows = [(Role::Worker, "10.0.0.9", 1), (Role::Standby, "10.0.0.9", 1), (Role::Worker, "10.0.0.1", 0)];
    for (role, ip, count) in rows.into_iter().chain([(Role::Voter, "10.0.0.9", 0)]) {
        assert_eq!(needing_proof(&member(1, role, "10.0.0.1"), &at(ip)).len(), count, "{role:?} {ip}");
    }
}

#[test]
fn parses_wire_sample() {
    let sample = r#"{"control":["10.0.0.1:7443"],"api":["10.0.0.1:6443"],"pods":["10.0.0.1:7444"],"later":1}"#;
    assert_eq!(serde_json::from_str::<Addresses>(sample).unwrap(), at("10.0.0.1"));
}
