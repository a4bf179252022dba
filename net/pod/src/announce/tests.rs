//! Tests a machine that announces addresses it does not own against a neighbour that resolves them. Requires root.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::process::Command;

use super::*;
use crate::testing::lab::Machine;

const ADDRESSES: [&str; 2] = ["198.51.100.200", "fd51::200"];

fn ip(machine: &Machine, arguments: &str) -> String {
    let run = || Command::new("ip").args(arguments.split(' ')).output().unwrap();
    let output = machine.run(run);
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Sends a packet to `address` and returns the neighbour table entry for it.
fn resolve(neighbour: &Machine, address: &str) -> String {
    let any = if address.contains(':') { "::" } else { "0.0.0.0" };
    let socket = neighbour.run(|| UdpSocket::bind((any, 0)).unwrap());
    socket.set_read_timeout(Some(crate::testing::lab::PACKET_TIMEOUT)).unwrap();
    socket.send_to(b"?", (address, 9)).unwrap();
    // No reply comes, but address resolution has finished by the timeout.
    let _ = socket.recv(&mut [0]);
    ip(neighbour, &format!("neigh show {address}"))
}

#[test]
fn neighbours_resolve_address_only_while_announced() {
    let node = Machine::new();
    let neighbour = Machine::new();
    node.connect(&neighbour, 1500, &[], &[]);
    for (machine, host) in [(&node, 1), (&neighbour, 2)] {
        ip(machine, &format!("address add 198.51.100.{host}/24 dev up0"));
        ip(machine, &format!("address add fd51::{host}/64 dev up0 nodad"));
    }
    let links = node.run(|| Link::all().unwrap());
    let desired = ADDRESSES.map(|address| ServiceAddress::new(address.parse::<IpAddr>().unwrap()));
    let addresses = assignments(&desired, &links, "node", Duties::default(), &[]);
    assert_eq!(addresses.len(), 2, "{links:?}");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let responder = node.run(|| {
        let _runtime = runtime.enter();
        Responder::start().unwrap()
    });
    assert!(!resolve(&neighbour, ADDRESSES[0]).contains("02:00:00:00:00:01"), "resolved before the announcement");
    responder.set_assignments(Assignments { links: links.clone(), addresses, generation: 0 });
    for address in ADDRESSES {
        let known = resolve(&neighbour, address);
        assert!(known.contains("02:00:00:00:00:01"), "{address}: {known}");
    }
    responder.set_assignments(Assignments { links, addresses: BTreeMap::new(), generation: 0 });
    ip(&neighbour, "neigh flush all");
    assert!(!resolve(&neighbour, ADDRESSES[0]).contains("02:00:00:00:00:01"), "still resolved after withdrawal");
}

#[test]
fn survivor_takes_an_address_only_when_nobody_else_responds_as_root() {
    let node = Machine::new();
    let neighbour = Machine::new();
    node.connect(&neighbour, 1500, &[], &[]);
    for (machine, host) in [(&node, 1), (&neighbour, 2)] {
        ip(machine, &format!("address add 198.51.100.{host}/24 dev up0"));
        ip(machine, &format!("address add fd51::{host}/64 dev up0 nodad"));
    }

    let links = node.run(|| Link::all().unwrap());
    let desired = ADDRESSES.map(|address| ServiceAddress::new(address.parse().unwrap()));
    let lost = Candidate::fit("lost", vec![[198, 51, 100, 2].into()], Contact::Dead);
    let addresses = assignments(&desired, &links, "node", Duties::default(), &[lost]);

    // The neighbour's kernel responds to every probe, like a machine outside the cluster.
    for address in ADDRESSES {
        ip(&neighbour, &format!("address add {address} dev up0 nodad"));
    }

    // These rules count the node's announcements.
    let nft = |command: &str| neighbour.run(|| Command::new("nft").arg(command).output().unwrap());
    let counters = "table netdev seen { chain up0 { type filter hook ingress device up0 priority 0; \
                    arp saddr ip 198.51.100.200 counter; icmpv6 type nd-neighbor-advert ip6 daddr ff02::1 counter; }; }";
    assert!(nft(counters).status.success());

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let responder = node.run(|| {
        let _runtime = runtime.enter();
        Responder::start().unwrap()
    });

    // Resolving waits until IPv6 works on the new link.
    resolve(&neighbour, "fd51::1");
    responder.set_assignments(Assignments { links, addresses, generation: 0 });
    resolve(&neighbour, "198.51.100.1");

    let counted = String::from_utf8(nft("list table netdev seen").stdout).unwrap();
    assert_eq!(counted.matches("packets 0 ").count(), 2, "{counted}");
    assert!(responder.held().list().is_empty());

    for (address, length) in ADDRESSES.into_iter().zip([32, 128]) {
        ip(&neighbour, &format!("address delete {address}/{length} dev up0"));
        assert!((0..10).any(|_| resolve(&neighbour, address).contains("02:00:00:00:00:01")), "{address}");
    }
    assert_eq!(responder.held().list().len(), 2);
}
