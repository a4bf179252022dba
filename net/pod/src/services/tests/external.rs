//! Tests external access through host ports, NodePorts and load balancer addresses. Each test simulates a node in its
//! own namespaces. Requires root.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::process::Command;

use serde_json::{Value, json};

use super::lab::{Datagrams, Lab, NEIGHBOUR, NODE, query, serve};
use super::{HostPort, HostPorts, Protocol, Service, key, service, slice};
use crate::pod::host_link;

fn timed_out(result: std::io::Result<String>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::TimedOut)
}

#[test]
fn host_ports_reach_the_pod() {
    let mut lab = Lab::start();
    let (client, client_ip) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    serve(&a, "a", 8080);

    let port = |address: Option<&str>, protocol, port| HostPort {
        address: address.map(|text| text.parse().unwrap()),
        protocol,
        port,
        target: 8080,
    };
    let ports = vec![
        port(None, Protocol::Tcp, 80),
        port(Some("127.0.0.1"), Protocol::Tcp, 81),
        port(Some(NODE), Protocol::Udp, 82),
    ];
    let desired = HostPorts { uid: "a".into(), addresses: vec![a_ip], ports };
    assert_eq!(HostPorts::read(&desired.write()).unwrap().as_ref(), Some(&desired));
    lab.change(|table| table.set_pod(key("a"), Some(desired)));

    let outer = format!("{NODE}:80");
    assert_eq!(query(&lab.neighbour, &outer).unwrap(), "a 192.0.2.2", "the client's source address is preserved");
    assert_eq!(query(&client, &outer).unwrap(), format!("a {client_ip}"));
    assert_eq!(query(&a, &outer).unwrap(), "a 10.42.0.1", "itself");

    for local in ["127.0.0.1:80", "127.0.0.1:81"] {
        assert_eq!(query(&lab.node, local).unwrap(), "a 10.42.0.1", "{local}");
    }

    let elsewhere = query(&lab.neighbour, &format!("{NODE}:81")).unwrap_err();
    assert_eq!(elsewhere.kind(), ErrorKind::ConnectionRefused);
    assert!(Datagrams::open(&lab.neighbour, &format!("{NODE}:82")).query().unwrap().starts_with("a "));

    lab.change(|table| table.set_pod(key("a"), None));
    assert_eq!(query(&lab.neighbour, &outer).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn pods_cannot_reach_node_loopback() {
    let mut lab = Lab::start();
    let (a, _) = lab.pod("a");
    serve(&lab.node, "node", 9000);
    lab.change(|_| {});

    lab.node.shell(&format!("echo 1 >/proc/sys/net/ipv4/conf/{}/route_localnet", host_link("a")));
    let route = ["route", "add", "table", "local", "127.9.9.9", "via", "10.42.0.1", "dev", "eth0", "onlink"];
    a.run(|| {
        std::fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "1").unwrap();
        assert!(Command::new("ip").args(route).status().unwrap().success());
    });

    assert!(timed_out(query(&a, "127.9.9.9:9000")));
}

#[test]
fn local_clients_need_no_local_endpoint() {
    let mut lab = Lab::start();
    let (client, client_ip) = lab.pod("client");
    let (b, b_ip) = lab.pod("b");
    serve(&b, "b", 8080);

    let ports = json!([{ "port": 80, "nodePort": 30080, "protocol": "TCP" }]);
    let local = json!({ "externalTrafficPolicy": "Local", "ports": ports, "healthCheckNodePort": 31000 });
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &local));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(b_ip.to_string(), "n2")]));
    });

    let port = format!("{NODE}:30080");
    assert!(timed_out(query(&lab.neighbour, &port)));
    assert_eq!(query(&client, &port).unwrap(), format!("b {client_ip}"));
    assert!(query(&lab.node, &port).unwrap().starts_with("b "));
    assert_eq!(lab.proxy.table.health_checks()[&31000], (key("web"), 0));

    lab.change(|table| table.set_slice(key("web"), slice("web", "TCP", 8080, &[(b_ip.to_string(), "n1")])));
    assert_eq!(query(&lab.neighbour, &port).unwrap(), "b 192.0.2.2");
    assert_eq!(lab.proxy.table.health_checks()[&31000].1, 1);
}

#[test]
fn node_port_reaches_endpoint_outside_cluster() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    serve(&lab.neighbour, "outer", 9090);

    let ports = json!({ "ports": [{ "port": 80, "nodePort": 30080, "protocol": "TCP" }] });
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &ports));
        table.set_slice(key("web"), slice("web", "TCP", 9090, &[(NEIGHBOUR.to_owned(), "n2")]));
    });

    for machine in [&lab.neighbour, &client, &lab.node] {
        assert_eq!(query(machine, &format!("{NODE}:30080")).unwrap(), format!("outer {NODE}"));
    }
    assert_eq!(query(&client, "10.43.0.5:80").unwrap(), format!("outer {NODE}"));
}

/// Builds a LoadBalancer Service whose address the neighbour reaches through the node.
fn balanced(ranges: &Value) -> Option<Service> {
    let spec = json!({ "clusterIP": "10.43.0.5", "type": "LoadBalancer", "externalIPs": ["198.51.100.6"],
                       "loadBalancerSourceRanges": ranges, "ports": [{ "port": 80, "protocol": "TCP" }] });
    let status = json!({ "loadBalancer": { "ingress": [{ "ip": "198.51.100.5" }] } });
    Service::read(json!({ "spec": spec, "status": status }).to_string().as_bytes()).unwrap()
}

#[test]
fn load_balancer_enforces_source_ranges() {
    let mut lab = Lab::start();
    let (a, a_ip): (_, IpAddr) = lab.pod("a");
    serve(&a, "a", 8080);
    let route = ["route", "add", "198.51.100.0/24", "via", NODE];
    lab.neighbour.run(|| assert!(Command::new("ip").args(route).status().unwrap().success()));

    lab.change(|table| {
        table.set_service(key("web"), balanced(&json!(["203.0.113.0/24"])));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(a_ip.to_string(), "n1")]));
    });

    assert!(timed_out(query(&lab.neighbour, "198.51.100.5:80")));
    assert!(
        query(&lab.neighbour, "198.51.100.6:80").unwrap().starts_with("a "),
        "source ranges do not apply to externalIPs"
    );

    lab.change(|table| table.set_service(key("web"), balanced(&json!(["203.0.113.0/24", "192.0.2.0/24"]))));
    assert!(query(&lab.neighbour, "198.51.100.5:80").unwrap().starts_with("a "));

    lab.restart();
    let same = lab.change(|table| {
        table.set_service(key("web"), balanced(&json!(["203.0.113.0/24", "192.0.2.0/24"])));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(a_ip.to_string(), "n1")]));
    });
    assert_eq!(same, 0, "the kernel's listing matches the desired state");
}

#[test]
fn dns_is_redirected_when_standard_port_is_taken() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    lab.node.add_address("lo", "10.43.0.10".parse().unwrap());
    serve(&lab.node, "other", 53);
    serve(&lab.node, "dns", 10053);

    let socket = lab.node.run(|| UdpSocket::bind("10.43.0.10:10054").unwrap());
    std::thread::spawn(move || {
        let mut byte = [0];
        while let Ok((_, peer)) = socket.recv_from(&mut byte) {
            let _ = socket.send_to(b"datagrams", peer);
        }
    });

    lab.change(|table| table.set_dns_port(Some(10053)));
    for machine in [&client, &lab.node] {
        assert!(query(machine, "10.43.0.10:53").unwrap().starts_with("dns "));
    }
    assert!(query(&lab.neighbour, &format!("{NODE}:53")).unwrap().starts_with("other "));

    lab.change(|table| table.set_dns_port(Some(10054)));
    assert_eq!(Datagrams::open(&client, "10.43.0.10:53").query().unwrap(), "datagrams");
}

#[test]
fn load_balancer_address_serves_only_its_ports_and_ping() {
    let mut lab = Lab::start();
    let (a, a_ip) = lab.pod("a");
    serve(&a, "a", 8080);
    serve(&lab.node, "node", 81);

    const ADDRESS: &str = "198.51.100.201";
    // Simulate the result of address resolution.
    lab.neighbour.route("up0", ADDRESS);
    let neighbour = ["neigh", "add", ADDRESS, "lladdr", "02:00:00:00:00:01", "dev", "up0"];
    lab.neighbour.run(|| assert!(Command::new("ip").args(neighbour).status().unwrap().success()));

    let balanced = |ip: &str, port: u16| {
        let object = json!({
            "spec": { "clusterIP": "10.43.0.5", "ports": [{ "port": port, "protocol": "TCP" }] },
            "status": { "loadBalancer": { "ingress": [{ "ip": ip, "ipMode": "VIP" }] } },
        });
        Service::read(object.to_string().as_bytes()).unwrap()
    };
    lab.change(|table| {
        table.set_service(key("web"), balanced(ADDRESS, 80));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(a_ip.to_string(), "n1")]));
    });

    let announced: Vec<IpAddr> = lab.proxy.table.announced().into_iter().map(|one| one.address).collect();
    assert_eq!(announced, [ADDRESS.parse::<IpAddr>().unwrap()]);

    assert!(query(&lab.neighbour, &format!("{ADDRESS}:80")).unwrap().starts_with("a "));
    let other = query(&lab.neighbour, &format!("{ADDRESS}:81")).unwrap_err();
    assert_eq!(other.kind(), ErrorKind::ConnectionRefused, "the node's own ports are not exposed");

    let ping = || Command::new("ping").args(["-c1", "-W2", ADDRESS]).output();
    let pinged = lab.neighbour.run(ping).expect("ping is installed");
    assert!(pinged.status.success(), "{}", String::from_utf8_lossy(&pinged.stdout));

    // When the load balancer uses the node's address, existing listeners keep their ports.
    lab.change(|table| table.set_service(key("web"), balanced(NODE, 81)));
    assert!(lab.proxy.table.announced().is_empty());
    assert!(query(&lab.neighbour, &format!("{NODE}:81")).unwrap().starts_with("node "));

    lab.change(|table| table.set_service(key("web"), balanced(NODE, 80)));
    assert!(query(&lab.neighbour, &format!("{NODE}:80")).unwrap().starts_with("a "));
    assert!(query(&lab.node, &format!("{NODE}:80")).unwrap().starts_with("a "));
}

/// Serves NodePort 30080 from a pod's port 8080.
fn set_node_port(lab: &mut Lab, pod: IpAddr, private_only: &Value) {
    let spec = json!({ "clusterIP": "10.43.0.5", "ports": [{ "port": 80, "nodePort": 30080 }] });
    let json = json!({ "spec": spec, "privateOnly": private_only }).to_string();
    lab.change(|table| {
        table.set_service(key("web"), Service::read(json.as_bytes()).unwrap());
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(pod.to_string(), "n1")]));
    });
}

#[test]
fn private_node_port_is_closed_on_public_and_mapped_addresses() {
    let mut lab = Lab::start();
    let (pod, pod_ip) = lab.pod("a");
    serve(&pod, "a", 8080);

    lab.node.add_address("lo", "192.168.7.1".parse().unwrap());
    let route = ["route", "add", "192.168.7.1", "via", NODE];
    lab.neighbour.run(|| assert!(Command::new("ip").args(route).status().unwrap().success()));

    for (private_only, expected) in [
        (json!({}), [false, true]),
        (json!({ "mapped": ["192.168.7.1"] }), [false, false]),
        (Value::Null, [true, true]),
    ] {
        set_node_port(&mut lab, pod_ip, &private_only);

        let addresses = [NODE, "192.168.7.1"].map(|ip| format!("{ip}:30080"));
        assert_eq!(addresses.each_ref().map(|to| query(&lab.neighbour, to).is_ok()), expected, "{private_only}");
        assert!(addresses.iter().all(|to| query(&lab.node, to).is_ok() && query(&pod, to).is_ok()));
    }
}

#[test]
fn rules_in_dockers_chain_bypass_neither_ufw_nor_the_administrator() {
    let mut lab = Lab::start();
    let (pod, pod_ip) = lab.pod("a");
    serve(&pod, "a", 8080);
    set_node_port(&mut lab, pod_ip, &Value::Null);

    let docker = "table ip filter { chain DOCKER-USER { counter return; }; chain FORWARD { type filter hook forward \
                  priority 0; policy drop; jump DOCKER-USER; }; }";
    for (change, is_open) in [
        (docker, true),
        ("add chain ip filter ufw-user-forward", false),
        ("delete chain ip filter ufw-user-forward", true),
        ("flush chain ip filter DOCKER-USER; add rule ip filter DOCKER-USER tcp dport 8080 drop", false),
    ] {
        lab.node.run(|| assert!(Command::new("nft").arg(change).status().unwrap().success()));
        lab.node.run(|| super::lab::block_on(lab.proxy.admit_through_docker()));
        assert_eq!(query(&lab.neighbour, &format!("{NODE}:30080")).is_ok(), is_open, "{change}");
    }
}

#[test]
fn source_ranges_apply_on_a_node_without_endpoints_as_root() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let (server, server_ip) = lab.pod("server");
    serve(&server, "server", 8080);

    for (range, is_allowed) in [("10.42.0.0/16", true), ("203.0.113.0/24", false)] {
        let local = Service { external_local: true, ..balanced(&json!([range])).unwrap() };
        lab.change(|table| {
            table.set_service(key("web"), Some(local));
            table.set_slice(key("web"), slice("web", "TCP", 8080, &[(server_ip.to_string(), "n2")]));
        });

        assert_eq!(query(&client, "198.51.100.5:80").is_ok(), is_allowed, "{range}");
    }
}

#[test]
fn routed_client_reaches_a_host_endpoint_through_the_cluster_ip_as_root() {
    let mut lab = Lab::start();
    serve(&lab.neighbour, "outer", 9090);
    lab.neighbour.shell(&format!("ip route add 10.43.0.0/16 via {NODE}"));
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &json!({})));
        table.set_slice(key("web"), slice("web", "TCP", 9090, &[(NEIGHBOUR.to_owned(), "n2")]));
    });

    assert_eq!(query(&lab.neighbour, "10.43.0.5:80").unwrap(), format!("outer {NODE}"));
}
