//! Tests the table's effect in the kernel. Each test simulates a node in its own namespaces. Requires root.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use serde_json::json;

use super::lab::{Connection, Datagrams, Lab, NODE, NODE_V6, query, serve};
use super::{key, service, slice};
use crate::testing::lab::Machine;

/// A rejection takes one round trip. This allows for a loaded machine.
const AT_ONCE: Duration = Duration::from_millis(500);

/// Opens `count` connections and counts the responses per server.
fn tally(machine: &Machine, to: &str, count: usize) -> BTreeMap<String, usize> {
    let mut tally = BTreeMap::new();
    for _ in 0..count {
        let response = query(machine, to).unwrap();
        *tally.entry(response.split(' ').next().unwrap_or_default().to_owned()).or_default() += 1;
    }
    tally
}

fn refused_at_once(machine: &Machine, to: &str) {
    let started = Instant::now();
    assert_eq!(query(machine, to).unwrap_err().kind(), ErrorKind::ConnectionRefused, "{to}");
    assert!(started.elapsed() < AT_ONCE, "{to}: {:?}", started.elapsed());
}

#[test]
fn connections_are_spread_over_the_endpoints() {
    let mut lab = Lab::start();
    let (client, client_ip) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    let (b, b_ip) = lab.pod("b");
    serve(&a, "a", 8080);
    serve(&b, "b", 8080);

    let endpoints = [(a_ip.to_string(), "n1"), (b_ip.to_string(), "n1")];
    let ports = json!({ "ports": [{ "name": "t", "port": 80, "protocol": "TCP" }, { "name": "u", "port": 53, "protocol": "UDP" }] });
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &ports));
        for (name, protocol) in [("t", "TCP"), ("u", "UDP")] {
            let mut port_slice = slice("web", protocol, 8080, &endpoints).unwrap();
            port_slice.ports[0].name = Some(name.into());
            table.set_slice(key(name), Some(port_slice));
        }
    });

    let tally = tally(&client, "10.43.0.5:80", 40);
    assert!(tally.len() == 2 && tally.values().all(|count| *count >= 5), "{tally:?}");
    assert!(
        query(&client, "10.43.0.5:80").unwrap().ends_with(&client_ip.to_string()),
        "pod source addresses are preserved"
    );
    assert!(query(&lab.node, "10.43.0.5:80").unwrap().ends_with(" 10.42.0.1"), "the host uses its overlay address");

    let responses: BTreeSet<_> = (0..40).map(|_| Datagrams::open(&client, "10.43.0.5:53").query().unwrap()).collect();
    assert_eq!(responses.len(), 2, "{responses:?}");
}

#[test]
fn a_pod_reaches_itself_through_its_service() {
    let mut lab = Lab::start();
    let (a, a_ip) = lab.pod("a");
    serve(&a, "a", 8080);

    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &json!({})));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(a_ip.to_string(), "n1")]));
    });

    assert_eq!(query(&a, "10.43.0.5:80").unwrap(), "a 10.42.0.1");
}

#[test]
fn node_port_reaches_endpoints() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    serve(&a, "a", 8080);

    let spec = |policy: &str| json!({ "externalTrafficPolicy": policy, "ports": [{ "port": 80, "nodePort": 30080, "protocol": "TCP" }] });
    let endpoints = [(a_ip.to_string(), "n1")];
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &spec("Cluster")));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &endpoints));
    });

    let port = format!("{NODE}:30080");
    assert_eq!(query(&lab.neighbour, &port).unwrap(), "a 10.42.0.1");
    assert!(query(&client, &port).unwrap().starts_with("a "), "from a pod");
    assert!(query(&lab.node, &port).unwrap().starts_with("a "), "from the node itself");

    lab.change(|table| table.set_service(key("web"), service("10.43.0.5", &spec("Local"))));
    assert_eq!(query(&lab.neighbour, &port).unwrap(), "a 192.0.2.2", "the client's source address is preserved");

    lab.change(|table| table.set_slice(key("web"), slice("web", "TCP", 8080, &[("10.42.1.9".into(), "n2")])));
    assert_eq!(query(&lab.neighbour, &port).unwrap_err().kind(), ErrorKind::TimedOut, "dropped: no local endpoint");

    lab.change(|table| table.set_slice(key("web"), None));
    refused_at_once(&lab.neighbour, &port);
}

#[test]
fn both_families_are_served() {
    let mut lab = Lab::start();
    let (client, client_ips) = lab.dual_pod("client");
    let (a, a_ips) = lab.dual_pod("a");
    serve(&a, "a", 8080);

    let spec = json!({
        "clusterIPs": ["10.43.0.5", "fd43::5"], "sessionAffinity": "ClientIP",
        "ports": [{ "port": 80, "nodePort": 30080, "protocol": "TCP" }],
    });
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &spec));
        for (name, ip) in [("v4", a_ips[0]), ("v6", a_ips[1])] {
            table.set_slice(key(name), slice("web", "TCP", 8080, &[(ip.to_string(), "n1")]));
        }
        table.set_service(key("none"), service("fd43::6", &json!({})));
    });

    assert_eq!(query(&client, "10.43.0.5:80").unwrap(), format!("a {}", client_ips[0]));
    assert_eq!(query(&client, "[fd43::5]:80").unwrap(), format!("a {}", client_ips[1]));
    assert_eq!(query(&a, "[fd43::5]:80").unwrap(), "a fd42:1::1", "itself");
    assert_eq!(query(&lab.node, "[fd43::5]:80").unwrap(), "a fd42:1::1", "the host");
    assert_eq!(query(&lab.neighbour, &format!("[{NODE_V6}]:30080")).unwrap(), "a fd42:1::1", "through a node port");
    for refused in ["[fd43::6]:80", "[fd43::5]:81"] {
        refused_at_once(&client, refused);
        refused_at_once(&lab.node, refused);
    }
}

#[test]
fn without_endpoints_connections_are_refused_immediately() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let ports = json!([{ "port": 80, "protocol": "TCP" }, { "name": "u", "port": 53, "protocol": "UDP" }]);
    lab.change(|table| table.set_service(key("web"), service("10.43.0.5", &json!({ "ports": ports }))));

    for machine in [&client, &lab.node] {
        refused_at_once(machine, "10.43.0.5:80");
        refused_at_once(machine, "10.43.0.5:81");
        // A sender on the node itself gets the filter's error directly, as with upstream's proxies.
        let error = Datagrams::open(machine, "10.43.0.5:53").query().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied), "{error}");
        let unknown = query(machine, "10.43.0.99:80").unwrap_err();
        assert!(matches!(unknown.kind(), ErrorKind::TimedOut | ErrorKind::PermissionDenied), "dropped: {unknown}");
    }
}

#[test]
fn session_affinity_holds_while_endpoint_serves() {
    let mut lab = Lab::start();
    let pods: Vec<_> = ["a", "b", "c", "d"].iter().map(|name| (*name, lab.pod(name))).collect();
    let mut endpoints = Vec::new();
    for (name, (pod, ip)) in &pods {
        serve(pod, name, 8080);
        endpoints.push((ip.to_string(), "n1"));
    }

    let (client, _) = lab.pod("client");
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &json!({ "sessionAffinity": "ClientIP" })));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &endpoints));
    });

    let first = tally(&client, "10.43.0.5:80", 20);
    assert_eq!(first.len(), 1, "{first:?}");
    let chosen = pods.iter().position(|(name, _)| first.contains_key(*name)).unwrap();
    let other = (chosen + 1) % pods.len();
    let without = |gone: usize| {
        let remaining = endpoints.iter().enumerate().filter(|(index, _)| *index != gone);
        remaining.map(|(_, endpoint)| endpoint.clone()).collect::<Vec<_>>()
    };

    lab.change(|table| table.set_slice(key("web"), slice("web", "TCP", 8080, &without(other))));
    assert_eq!(tally(&client, "10.43.0.5:80", 10).keys().next(), first.keys().next(), "another endpoint was removed");

    lab.change(|table| table.set_slice(key("web"), slice("web", "TCP", 8080, &without(chosen))));
    let second = tally(&client, "10.43.0.5:80", 20);
    assert!(second.len() == 1 && second.keys().next() != first.keys().next(), "{first:?} {second:?}");
}

#[test]
fn established_connections_survive_changes_and_restarts() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    let (b, b_ip) = lab.pod("b");
    serve(&a, "a", 8080);
    serve(&b, "b", 8080);

    let a_endpoint = (a_ip.to_string(), "n1");
    let b_endpoint = (b_ip.to_string(), "n1");
    let fill = |table: &mut super::Table, endpoint| {
        table.set_service(key("web"), service("10.43.0.5", &json!({})));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[endpoint]));
    };

    lab.change(|table| fill(table, a_endpoint.clone()));
    let mut running = Connection::open(&client, "10.43.0.5:80").unwrap();
    assert!(running.query().unwrap().starts_with("a "));

    lab.change(|table| fill(table, b_endpoint.clone()));
    assert!(running.query().unwrap().starts_with("a "), "the existing connection continues");
    assert!(query(&client, "10.43.0.5:80").unwrap().starts_with("b "), "new connections use the new endpoint");

    let before = lab.listing();
    lab.restart();
    assert!(query(&client, "10.43.0.5:80").unwrap().starts_with("b "), "works while no process is running");
    assert_eq!(lab.change(|table| fill(table, b_endpoint.clone())), 0, "nothing had to change");
    assert_eq!(lab.listing(), before);

    lab.restart();
    assert!(lab.change(|table| fill(table, a_endpoint.clone())) > 0, "changes made during the restart are applied");
    assert!(running.query().unwrap().starts_with("a ") && query(&client, "10.43.0.5:80").unwrap().starts_with("a "));

    lab.restart();
    lab.proxy.table =
        super::Table::new(super::NodeNetwork { own_services: Vec::new(), ..super::node_network() }, super::topology());
    lab.proxy.table.set_service(key("other"), service("10.43.0.6", &json!({})));
    lab.change(|_| {});
    assert!(running.query().unwrap().starts_with("a "), "a rebuilt table breaks no flow");
    refused_at_once(&client, "10.43.0.6:80");
}

#[test]
fn restores_whatever_another_program_deletes() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    serve(&a, "a", 8080);
    lab.change(|table| {
        table.set_service(key("web"), service("10.43.0.5", &json!({})));
        table.set_slice(key("web"), slice("web", "TCP", 8080, &[(a_ip.to_string(), "n1")]));
    });
    let complete = lab.listing();

    for damage in [
        "nft flush ruleset",
        "nft delete table inet mesh",
        "nft flush table inet mesh",
        "nft delete chain inet mesh incoming_services",
        "nft flush chain inet mesh serve4_1",
        "nft delete rule inet mesh refuse $(nft -a list chain inet mesh refuse | grep -o 'reset # .*' | cut -d '#' -f 2)",
        "nft insert rule inet mesh services drop",
        "nft flush map inet mesh services4",
        "nft add chain inet mesh serve4_9",
    ] {
        lab.node.shell(damage);
        lab.repair();
        assert_eq!(lab.listing(), complete, "{damage}");
        assert!(query(&client, "10.43.0.5:80").unwrap().starts_with("a "), "{damage}");

        // Any write would replace a handle or count as a change.
        let handles = lab.node.shell("nft -a list ruleset");
        assert_eq!(lab.repair(), 0, "{damage}");
        assert_eq!(lab.node.shell("nft -a list ruleset"), handles, "{damage}");
    }
}

#[test]
fn unused_chains_are_deleted() {
    let mut lab = Lab::start();
    lab.change(|_| {});
    let empty = lab.listing();

    for count in [1, 2, 3, 2] {
        let endpoints: Vec<_> = (0..count).map(|host| (format!("10.42.1.{}", host + 2), "n2")).collect();
        lab.change(|table| {
            table.set_service(key("web"), service("10.43.0.5", &json!({})));
            table.set_slice(key("web"), slice("web", "TCP", 8080, &endpoints));
        });
        assert_eq!(lab.listing().matches("chain serve4_").count(), 1);
    }

    lab.change(|table| table.set_service(key("web"), None));
    assert_eq!(lab.listing(), empty);
}

#[test]
fn pod_traffic_passes_docker_forward_policy() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    serve(&a, "a", 8080);

    let docker = "table ip filter { chain DOCKER-USER { return; }; chain FORWARD { type filter hook forward priority 0; \
                  policy drop; jump DOCKER-USER; }; }";
    lab.node.run(|| assert!(std::process::Command::new("nft").arg(docker).status().unwrap().success()));
    let to = format!("{a_ip}:8080");
    assert!(query(&client, &to).is_err(), "Docker drops it");

    lab.change(|_| {});
    assert!(query(&client, &to).is_ok());

    lab.restart();
    lab.change(|_| {});
    let list = ["list", "chain", "ip", "filter", "DOCKER-USER"];
    let listing = lab.node.run(|| std::process::Command::new("nft").args(list).output().unwrap().stdout);
    assert_eq!(String::from_utf8_lossy(&listing).matches("accept").count(), 2, "each rule is inserted once");
}

#[test]
fn udp_clients_leave_an_endpoint_that_is_withdrawn() {
    let mut lab = Lab::start();
    let (client, _) = lab.pod("client");
    let (a, a_ip) = lab.pod("a");
    let (b, b_ip) = lab.pod("b");
    serve(&a, "a", 8080);
    serve(&b, "b", 8080);

    let udp = json!({ "ports": [{ "port": 53, "protocol": "UDP" }] });
    lab.change(|table| {
        table.set_service(key("dns"), service("10.43.0.5", &udp));
        table.set_slice(key("dns"), slice("dns", "UDP", 8080, &[(a_ip.to_string(), "n1")]));
    });

    let datagrams = Datagrams::open(&client, "10.43.0.5:53");
    assert!(datagrams.query().unwrap().starts_with("a "));

    lab.change(|table| table.set_slice(key("dns"), slice("dns", "UDP", 8080, &[(b_ip.to_string(), "n1")])));
    assert!(datagrams.query().unwrap().starts_with("b "), "the same client port");
}

#[test]
fn two_thousand_services_load_quickly_and_one_change_stays_small() {
    let mut lab = Lab::start();
    let ip = |number: usize| format!("10.43.{}.{}", 1 + number / 250, 1 + number % 250);
    let endpoints = |number: usize| {
        (0..3).map(|pod| (format!("10.42.{}.{}", 1 + number / 250, 2 + (number + pod) % 250), "n2")).collect::<Vec<_>>()
    };

    let started = Instant::now();
    let loaded = lab.change(|table| {
        for number in 0..2000 {
            let name = format!("s{number}");
            table.set_service(key(&name), service(&ip(number), &json!({})));
            table.set_slice(key(&name), slice(&name, "TCP", 8080, &endpoints(number)));
        }
    });
    let load = started.elapsed();
    assert_eq!(loaded, 2000 * 5);

    let started = Instant::now();
    let changed = lab.change(|table| table.set_slice(key("s7"), slice("s7", "TCP", 8080, &endpoints(7)[..2])));
    let change = started.elapsed();
    assert_eq!(changed, 3, "the verdict is replaced and one slot is removed");

    eprintln!("2000 Services with 3 endpoints each: {load:?}; removing one endpoint: {change:?}");
    // Generous limits for a debug build on a loaded machine. See the timings printed above.
    assert!(load < Duration::from_secs(10) && change < Duration::from_secs(2), "{load:?} {change:?}");

    lab.restart();
    let started = Instant::now();
    assert_eq!(lab.change(|table| table.set_dead(BTreeSet::new())), 2000 * 5 - 1, "an empty table means none");
    eprintln!("removing all Services: {:?}", started.elapsed());
}
