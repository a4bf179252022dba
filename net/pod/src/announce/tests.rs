//! A machine that answers for addresses it does not have, and a neighbour that asks. Needs root.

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

/// What the neighbour knows of an address once it has sent something there.
fn asked(neighbour: &Machine, address: &str) -> String {
    let any = if address.contains(':') { "::" } else { "0.0.0.0" };
    let socket = neighbour.run(|| UdpSocket::bind((any, 0)).unwrap());
    socket.set_read_timeout(Some(crate::testing::lab::PACKET_TIMEOUT)).unwrap();
    socket.send_to(b"?", (address, 9)).unwrap();
    // Nobody answers; the kernel knows by then whether somebody is there.
    let _ = socket.recv(&mut [0]);
    ip(neighbour, &format!("neigh show {address}"))
}

#[test]
fn neighbours_find_an_address_while_it_is_answered_for() {
    let (node, neighbour) = (Machine::new(), Machine::new());
    node.connect(&neighbour, 1500, &[], &[]);
    for (machine, host) in [(&node, 1), (&neighbour, 2)] {
        ip(machine, &format!("address add 198.51.100.{host}/24 dev up0"));
        ip(machine, &format!("address add fd51::{host}/64 dev up0 nodad"));
    }
    let links = node.run(|| Link::all().unwrap());
    let wanted = ADDRESSES.map(|address| Wanted { address: address.parse::<IpAddr>().unwrap(), nodes: None });
    let addresses = duties(&wanted, &links, "node", &[]);
    assert_eq!(addresses.len(), 2, "{links:?}");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let responder = node.run(|| {
        let _runtime = runtime.enter();
        Responder::start().unwrap()
    });
    assert!(!asked(&neighbour, ADDRESSES[0]).contains("02:00:00:00:00:01"), "not yet");
    responder.answer_for(Duties { links: links.clone(), addresses, round: 0 });
    for address in ADDRESSES {
        let known = asked(&neighbour, address);
        assert!(known.contains("02:00:00:00:00:01"), "{address}: {known}");
    }
    responder.answer_for(Duties { links, addresses: BTreeSet::new(), round: 0 });
    ip(&neighbour, "neigh flush all");
    assert!(!asked(&neighbour, ADDRESSES[0]).contains("02:00:00:00:00:01"), "no more");
}
