//! Tests frontends on the node's loopback addresses, and that nothing else can reach those addresses. Requires root.

use std::io::ErrorKind;

use serde_json::json;

use super::lab::{Connection, Datagrams, Lab, NEIGHBOUR, NODE, query, serve};
use super::{HostPort, HostPorts, Protocol, key, service, slice};
use crate::pod::host_link;
use crate::testing::lab::parse;

/// Serves NodePort 30080, with TCP and UDP, from port 8080 of one endpoint.
fn set_node_port(lab: &mut Lab, endpoint: &str, policy: &str) {
    let ports = ["TCP", "UDP"].map(|protocol| json!({ "port": 80, "nodePort": 30080, "protocol": protocol }));
    let spec = json!({ "ports": ports, "externalTrafficPolicy": policy });

    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &spec));
        for protocol in ["TCP", "UDP"] {
            table.set_slice(key(protocol), slice("web", protocol, 8080, &[(endpoint.to_owned(), "n2")]));
        }
    });
}

#[test]
fn node_reaches_every_kind_of_endpoint_through_its_own_addresses_as_root() {
    let mut lab = Lab::start();
    let (pod, _) = lab.pod("a");
    for machine in [&pod, &lab.node, &lab.neighbour] {
        serve(machine, "from", 8080);
    }

    for (endpoint, source) in [("10.42.0.2", "10.42.0.1"), (NODE, NODE), (NEIGHBOUR, NODE)] {
        for policy in ["Cluster", "Local"] {
            set_node_port(&mut lab, endpoint, policy);

            for frontend in ["127.0.0.1:30080", "127.0.1.1:30080", "192.0.2.1:30080", "10.43.0.5:80"] {
                let case = format!("{frontend} to {endpoint}, {policy}");
                assert_eq!(query(&lab.node, frontend).expect(&case), format!("from {source}"), "{case}");

                let flow = Datagrams::open(&lab.node, frontend);
                for _ in 0..2 {
                    assert_eq!(flow.query().expect(&case), format!("from {source}"), "{case}");
                }
            }
        }
    }
}

#[test]
fn errors_reach_a_loopback_client_as_root() {
    let mut lab = Lab::start();
    set_node_port(&mut lab, NEIGHBOUR, "Cluster");

    for result in [query(&lab.node, "127.0.0.1:30080"), Datagrams::open(&lab.node, "127.0.0.1:30080").query()] {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }

    // A rule's reset passes the NAT chains too, and must keep its source address.
    lab.change(|table| table.set_slice(key("TCP"), None));
    assert_eq!(query(&lab.node, "127.0.1.1:30080").unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn udp_flow_that_starts_before_its_endpoint_reaches_it_as_root() {
    let mut lab = Lab::start();
    serve(&lab.neighbour, "from", 8080);
    set_node_port(&mut lab, NEIGHBOUR, "Cluster");
    lab.change(|table| table.set_slice(key("UDP"), None));

    // The first query fails when it sends, and the second collects the rejection.
    let flow = Datagrams::open(&lab.node, "127.0.0.1:30080");
    flow.query().unwrap_err();
    assert_eq!(flow.query().unwrap_err().kind(), ErrorKind::ConnectionRefused);

    set_node_port(&mut lab, NEIGHBOUR, "Cluster");
    assert_eq!(flow.query().unwrap(), format!("from {NODE}"));
}

#[test]
fn host_keeps_its_resolver_and_its_other_loopback_ports_as_root() {
    let mut lab = Lab::start();
    let (pod, address) = lab.pod("a");
    serve(&pod, "pod", 53);
    serve(&lab.node, "host", 53);
    serve(&lab.node, "host", 9000);

    let ports = vec![HostPort { address: None, protocol: Protocol::Tcp, port: 53, target: 53 }];
    lab.change(|table| table.set_pod(key("a"), Some(HostPorts { uid: "a".into(), addresses: vec![address], ports })));

    assert_eq!(query(&lab.node, "127.0.0.1:53").unwrap(), "pod 10.42.0.1");
    assert_eq!(query(&lab.node, "127.0.0.53:53").unwrap(), "host 127.0.0.1");
    assert_eq!(query(&lab.node, "127.0.0.1:9000").unwrap(), "host 127.0.0.1");
    assert_eq!(Datagrams::open(&lab.node, "127.0.0.1:9000").query().unwrap(), "host 127.0.0.1");
}

#[test]
fn loopback_stays_private_with_and_without_rules_as_root() {
    let mut lab = Lab::start();
    let (pod, pod_address) = lab.pod("a");
    serve(&pod, "pod", 8080);

    for (machine, link, gateway) in [(&pod, "eth0", "10.42.0.1"), (&lab.neighbour, "up0", NODE)] {
        machine.shell(&format!("echo 1 >/proc/sys/net/ipv4/conf/{link}/route_localnet"));
        machine.shell(&format!("ip route add table local 127.9.9.9 via {gateway} dev {link} onlink"));
    }
    let arrivals = |lab: &Lab| {
        [(&pod, pod_address), (&lab.neighbour, parse(NEIGHBOUR))]
            .map(|(machine, source)| machine.datagram(Some(source), &lab.node, parse("127.9.9.9"), 1).is_some())
    };

    // Release 0.3.0 left this setting for a pod with a host port.
    lab.node.shell(&format!("echo 1 >/proc/sys/net/ipv4/conf/{}/route_localnet", host_link("a")));
    set_node_port(&mut lab, &pod_address.to_string(), "Cluster");
    let mut open = Connection::open(&lab.node, "127.0.0.1:30080").unwrap();

    lab.restart();
    assert_eq!(open.query().unwrap(), "pod 10.42.0.1");
    assert_eq!(arrivals(&lab), [false; 2], "with the rules, and no process");

    lab.node.shell("nft flush ruleset");
    assert_eq!(arrivals(&lab), [false; 2], "without the rules");

    lab.node.shell("echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet");
    assert_eq!(arrivals(&lab), [true; 2], "the test detects an exposure");

    set_node_port(&mut lab, &pod_address.to_string(), "Cluster");
    assert_eq!(arrivals(&lab), [false; 2], "with the rules, although other software has set route_localnet");
}

#[test]
fn localhost_works_with_wsl_mirrored_networking_as_root() {
    let mut lab = Lab::start();
    let (pod, address) = lab.pod("a");
    serve(&pod, "pod", 8080);
    serve(&lab.node, "host", 9000);
    set_node_port(&mut lab, &address.to_string(), "Cluster");

    // WSL routes packets for 127.0.0.1 to Windows, which sends them back. A bridge port in hairpin mode does the same.
    lab.node.shell(
        "ip link add loopback0 up type veth peer name reflector
        ip link add windows up type bridge
        ip link set reflector master windows up
        ip link set reflector type bridge_slave hairpin on
        ip link set loopback0 arp off
        cd /proc/sys/net
        [ ! -d bridge ] || echo 0 >bridge/bridge-nf-call-iptables
        echo 1 | tee ipv4/conf/loopback0/route_localnet ipv4/conf/loopback0/accept_local
        echo 0 | tee ipv4/conf/loopback0/rp_filter ipv4/conf/all/rp_filter
        ip route add 127.0.0.1 dev loopback0 src 127.0.0.1 table 127
        ip rule add priority 1 iif lo lookup 127
        ip rule add priority 2 lookup local
        ip rule delete priority 0",
    );

    assert_eq!(query(&lab.node, "127.0.0.1:9000").unwrap(), "host 127.0.0.1");
    assert_eq!(query(&lab.node, "127.0.0.1:30080").unwrap(), "pod 10.42.0.1");
}
