//! Tests in the kernel what happens to connections when an endpoint's node is suspected or dead. Requires root.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::json;

use super::conntrack::{Conntrack, challenge};
use super::lab::{Connection, Lab, query, serve};
use super::{key, service, slice};
use crate::testing::lab::Machine;

const CLUSTER_IPS: [&str; 2] = ["10.43.0.5:80", "[fd43::5]:80"];
const EXTERNAL: [&str; 3] = ["192.0.2.1:30080", "[2001:db8::1]:30080", "198.51.100.200:80"];

fn start(affinity: &str) -> Lab {
    let spec = json!({
        "clusterIPs": ["10.43.0.5", "fd43::5"], "sessionAffinity": affinity,
        "ports": [{ "port": 80, "nodePort": 30080, "protocol": "TCP" }],
    });
    let mut web = service("10.43.0.5", &spec).unwrap();
    web.balancer_ips.push([198, 51, 100, 200].into());

    let mut lab = Lab::start();
    lab.change(|table| table.set_service(key("web"), Some(web)));

    let route = ["route", "add", "198.51.100.200", "via", "192.0.2.1"];
    assert!(lab.neighbour.run(|| std::process::Command::new("ip").args(route).status().unwrap().success()));
    lab
}

/// Adds an endpoint whose node has the same name.
fn add_server(lab: &mut Lab, name: &str) -> (Machine, Vec<IpNet>) {
    let (pod, ips) = lab.dual_pod(name);
    serve(&pod, name, 8080);

    for ip in ips.iter().map(IpAddr::to_string) {
        lab.change(|table| table.set_slice(key(&ip), slice("web", "TCP", 8080, &[(ip, name)])));
    }
    (pod, ips.into_iter().map(IpNet::from).collect())
}

#[test]
fn listening_clients_survive_suspicion_and_are_reset_after_death_as_root() {
    let mut lab = start("None");
    let (client, _) = lab.pod("client");
    let (_server, ranges) = add_server(&mut lab, "a");

    let mut connections = Vec::new();
    for (machine, frontends) in [(&client, &CLUSTER_IPS[..]), (&lab.node, &CLUSTER_IPS), (&lab.neighbour, &EXTERNAL)] {
        // The test lifts the limit of two challenge ACKs a second.
        machine.run(|| std::fs::write("/proc/sys/net/ipv4/tcp_invalid_ratelimit", "0").unwrap());
        connections.extend(frontends.iter().map(|frontend| Connection::open(machine, frontend).unwrap()));
    }
    let mut direct = Connection::open(&client, &format!("{}:8080", ranges[0].addr())).unwrap();

    let mut conntrack = lab.node.run(|| Conntrack::open().unwrap());
    let flows = conntrack.connections(&ranges, &[]).unwrap();
    assert_eq!(flows.len(), connections.len(), "only connections through the Service are listed");

    // Nothing that follows from suspicion or from a return harms a connection.
    lab.change(|table| table.retain(&[key("web")].into(), &BTreeSet::new()));
    assert_eq!(conntrack.redirect_attempts(&ranges).unwrap(), 0);
    lab.node.run(|| flows.iter().try_for_each(challenge).unwrap());
    for connection in &mut connections {
        assert!(connection.query().unwrap().starts_with("a "));
    }

    flows.iter().try_for_each(|flow| conntrack.reject(flow)).unwrap();
    lab.node.run(|| flows.iter().try_for_each(challenge).unwrap());

    let errors: Vec<_> = connections.iter_mut().map(|connection| connection.listen().unwrap_err().kind()).collect();
    assert_eq!(errors, [ErrorKind::ConnectionReset; 7]);
    assert_eq!(conntrack.delete_rejected().unwrap(), 7);
    assert!(direct.query().unwrap().starts_with("a "), "direct connections to the pod are unaffected");
}

#[test]
fn unanswered_attempts_leave_a_suspected_endpoint_as_root() {
    let mut lab = start("None");
    let (client, _) = lab.pod("client");
    let (server, ranges) = add_server(&mut lab, "a");

    server.set_link("eth0", false);
    assert!(query(&client, CLUSTER_IPS[0]).is_err());
    assert_eq!(lab.node.run(|| Conntrack::open().unwrap().redirect_attempts(&ranges).unwrap()), 1);
}

#[test]
fn sticky_clients_return_to_a_suspected_endpoint_as_root() {
    let mut lab = start("ClientIP");
    let (client, _) = lab.pod("client");
    let _servers = ["a", "b", "c"].map(|name| add_server(&mut lab, name));

    for frontend in CLUSTER_IPS {
        let server = || query(&client, frontend).unwrap()[..1].to_owned();
        let first = server();

        for suspected in ["a", "b", "c"] {
            lab.change(|table| table.set_dead([suspected.to_owned()].into()));
            assert_ne!(server(), suspected, "{frontend}");

            lab.change(|table| table.set_dead(BTreeSet::new()));
            assert_eq!(server(), first, "{frontend}");
        }
    }
}
