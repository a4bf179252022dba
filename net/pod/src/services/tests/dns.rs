//! Tests cluster DNS beside other users of port 53, and across changes of its redirect. Requires root.

use std::net::UdpSocket;

use super::lab::{Datagrams, Lab, NODE, NODE_V6, query, serve};
use super::{HostPort, HostPorts, NodeNetwork, Protocol, Table, key, node_network, topology};
use crate::testing::lab::parse;

const ADDRESSES: [&str; 2] = ["10.43.0.10", "fd43::a"];
const FRONTENDS: [&str; 2] = ["10.43.0.10:53", "[fd43::a]:53"];

fn start() -> Lab {
    let mut lab = Lab::start();
    for address in ADDRESSES {
        lab.node.add_address("lo", parse(address));
    }

    let network = NodeNetwork { own_services: ADDRESSES.map(parse).into(), ..node_network() };
    lab.proxy.table = Table::new(network, topology());
    lab
}

#[test]
fn published_ports_do_not_take_cluster_dns_as_root() {
    let mut lab = start();
    let (client, _) = lab.pod("client");
    let (blocker, addresses) = lab.dual_pod("blocker");
    serve(&blocker, "blocker", 53);
    serve(&lab.node, "direct", 53);
    serve(&lab.node, "redirected", 10_053);

    let check = |lab: &Lab, expected: &str| {
        for frontend in FRONTENDS {
            assert!(query(&client, frontend).unwrap().starts_with(expected), "{frontend}");
            assert!(query(&lab.node, frontend).unwrap().starts_with(expected), "{frontend}");
        }
    };

    let ports = vec![HostPort { address: None, protocol: Protocol::Tcp, port: 53, target: 53 }];
    lab.change(|table| table.set_pod(key("blocker"), Some(HostPorts { uid: "blocker".into(), addresses, ports })));
    check(&lab, "direct");

    lab.change(|table| table.set_dns_port(Some(10_053)));
    check(&lab, "redirected");
    for host_port in [format!("{NODE}:53"), format!("[{NODE_V6}]:53")] {
        assert!(query(&lab.neighbour, &host_port).unwrap().starts_with("blocker"));
    }

    // Like `docker run -p 53:53`.
    for hook in ["prerouting", "output"] {
        let chain = format!("type nat hook {hook} priority -100; fib daddr type local tcp dport 53 redirect to :54;");
        lab.node.shell(&format!("nft 'table inet docker {{ chain at_{hook} {{ {chain} }}; }}'"));
    }
    check(&lab, "redirected");
}

#[test]
fn a_client_with_one_socket_follows_the_redirect_as_root() {
    let mut lab = start();
    let (client, _) = lab.pod("client");
    for port in [53, 10_053] {
        let socket = lab.node.run(|| UdpSocket::bind((ADDRESSES[0], port)).unwrap());
        std::thread::spawn(move || {
            while let Ok((_, peer)) = socket.recv_from(&mut [0]) {
                socket.send_to(port.to_string().as_bytes(), peer).unwrap();
            }
        });
    }

    lab.change(|_| {});
    let socket = Datagrams::open(&client, FRONTENDS[0]);
    assert_eq!(socket.query().unwrap(), "53");

    lab.change(|table| table.set_dns_port(Some(10_053)));
    assert_eq!(socket.query().unwrap(), "10053", "after the server has changed its port");

    lab.node.shell("nft flush ruleset");
    lab.repair();
    assert_eq!(socket.query().unwrap(), "10053", "after the table was restored");
}
