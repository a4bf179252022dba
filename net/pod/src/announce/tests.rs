//! Tests a machine that announces addresses it does not own against a neighbour that resolves them. Requires root.

use std::collections::BTreeSet;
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
    let (node, neighbour) = (Machine::new(), Machine::new());
    node.connect(&neighbour, 1500, &[], &[]);
    for (machine, host) in [(&node, 1), (&neighbour, 2)] {
        ip(machine, &format!("address add 198.51.100.{host}/24 dev up0"));
        ip(machine, &format!("address add fd51::{host}/64 dev up0 nodad"));
    }
    let links = node.run(|| Link::all().unwrap());
    let desired = ADDRESSES.map(|address| ServiceAddress { address: address.parse::<IpAddr>().unwrap(), nodes: None });
    let addresses = assignments(&desired, &links, "node", &[]);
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
    responder.set_assignments(Assignments { links, addresses: BTreeSet::new(), generation: 0 });
    ip(&neighbour, "neigh flush all");
    assert!(!resolve(&neighbour, ADDRESSES[0]).contains("02:00:00:00:00:01"), "still resolved after withdrawal");
}
