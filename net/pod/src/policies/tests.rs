//! Tests the table's transactions, and their effect in the kernel on a node with pods in real namespaces. The kernel
//! tests require root.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use super::*;
use crate::services::tests::lab::{Connection, Datagrams, Lab, NODE, NODE_V6, query, serve};
use crate::services::tests::{node_network, service, slice};
use crate::services::{Nft, ObjectKey};

fn key(name: &str) -> ObjectKey {
    ObjectKey::new("default", name)
}

fn rules(address: &str, ingress: &Value, egress: &Value) -> Option<PodRules> {
    let json = json!({ "addresses": [address], "ingress": ingress, "egress": egress });
    PodRules::read(json.to_string().as_bytes()).ok()
}

fn member(address: &str, sets: &[&str], ports: &Value) -> Option<Member> {
    let json = json!({ "addresses": [address], "sets": sets, "ports": ports });
    Member::read(json.to_string().as_bytes()).ok()
}

fn from_set(id: &str) -> Value {
    json!([{ "peer": { "set": id }, "ports": null }])
}

/// Checks the transaction that `change` produces for one isolated pod with one peer.
fn check(change: impl FnOnce(&mut Table), expect: &[&str]) {
    let mut table = Table::new(node_network());
    let rules = rules("10.42.0.2", &from_set("ab"), &Value::Null);
    let allowed = rules.iter().flat_map(|rules| rules.ingress.clone()).flatten().collect::<Vec<_>>();
    table.set_rules(key("a"), rules);
    table.set_member(key("b"), member("10.42.1.2", &["ab"], &json!([])));
    table.batch();

    change(&mut table);
    // Chain names are hashes of their rules.
    let chain = chain::name(chain::Direction::Ingress, &chain::rules(chain::Direction::Ingress, &allowed));
    let text = table.batch().text().replace(&chain, "ingress_CHAIN");
    assert_eq!(text.lines().collect::<Vec<_>>(), expect);
    assert!(table.batch().is_empty(), "a change is returned only once");
}

#[test]
fn new_peer_or_pod_with_known_rules_adds_only_elements() {
    check(
        |table| table.set_member(key("c"), member("10.42.1.3", &["ab"], &json!([]))),
        &["add element inet mesh_policies peers4_ab { 10.42.1.3 }"],
    );
    check(|table| table.set_member(key("b"), None), &["delete element inet mesh_policies peers4_ab { 10.42.1.2 }"]);
    check(
        |table| table.set_rules(key("d"), rules("10.42.0.3", &from_set("ab"), &Value::Null)),
        &[
            "add element inet mesh_policies egress4 { 10.42.0.3 : return }",
            "add element inet mesh_policies ingress4 { 10.42.0.3 : goto ingress_CHAIN }",
            "add element inet mesh_policies selves4 { 10.42.0.3 . 10.42.0.3 }",
        ],
    );
    check(|table| table.set_rules(key("a"), rules("10.42.0.2", &from_set("ab"), &Value::Null)), &[]);
}

#[test]
fn unused_chains_are_deleted_after_their_references() {
    check(
        |table| {
            table.set_rules(key("a"), rules("10.42.0.2", &Value::Null, &Value::Null));
            table.set_member(key("b"), None);
        },
        &[
            "delete element inet mesh_policies ingress4 { 10.42.0.2 }",
            "delete element inet mesh_policies peers4_ab { 10.42.1.2 }",
            "delete element inet mesh_policies selves4 { 10.42.0.2 . 10.42.0.2 }",
            "add element inet mesh_policies ingress4 { 10.42.0.2 : return }",
            "flush chain inet mesh_policies ingress_CHAIN",
            "delete chain inet mesh_policies ingress_CHAIN",
            "delete set inet mesh_policies peers4_ab",
            "delete set inet mesh_policies peers6_ab",
        ],
    );
}

/// A node with two pods and a policy enforcer.
struct Pods {
    lab: Lab,
    enforcer: Enforcer,
}

impl Pods {
    fn start() -> Self {
        let mut lab = Lab::start();
        lab.change(|_| {});
        let mut table = Table::new(node_network());
        table.set_enabled(true);
        Self { lab, enforcer: Enforcer::new(table, Nft::default()) }
    }

    fn change(&mut self, change: impl FnOnce(&mut Table)) -> usize {
        change(&mut self.enforcer.table);
        let enforcer = &mut self.enforcer;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        self.lab.node.run(|| runtime.block_on(enforcer.sync()).unwrap())
    }

    /// Simulates a restarted process whose table `fill` populates.
    fn restart(&mut self, fill: impl FnOnce(&mut Table)) -> usize {
        let mut table = Table::new(node_network());
        table.set_enabled(true);
        self.enforcer = Enforcer::new(table, Nft::default());
        self.change(fill)
    }
}

fn open(table: &mut Table, name: &str, ip: IpAddr) {
    table.set_rules(key(name), rules(&ip.to_string(), &Value::Null, &Value::Null));
}

fn is_dropped<T: std::fmt::Debug>(result: std::io::Result<T>) {
    let kind = result.unwrap_err().kind();
    assert!([ErrorKind::TimedOut, ErrorKind::WouldBlock].contains(&kind), "{kind:?}");
}

#[test]
fn restores_whatever_another_program_deletes_as_root() {
    let mut pods = Pods::start();
    pods.change(|table| {
        table.set_rules(key("a"), rules("10.42.0.2", &from_set("ab"), &Value::Null));
        table.set_member(key("b"), member("10.42.0.3", &["ab"], &json!([])));
    });
    let list = "nft list table inet mesh_policies";
    let complete = pods.lab.node.shell(list);

    for damage in [
        "nft flush ruleset",
        "nft flush table inet mesh_policies",
        "nft delete chain inet mesh_policies forwarded",
        "nft flush chain inet mesh_policies of_ingress4",
        "nft flush chain inet mesh_policies $(nft list chains | grep -o 'ingress_[^ ]*' | head -n 1)",
        "nft flush map inet mesh_policies ingress4",
    ] {
        pods.lab.node.shell(damage);
        pods.enforcer.invalidate();
        pods.change(|_| {});
        assert_eq!(pods.lab.node.shell(list), complete, "{damage}");

        pods.enforcer.invalidate();
        assert_eq!(pods.change(|_| {}), 0, "{damage}");
    }
}

#[test]
fn enforces_both_ends_and_keeps_established_connections() {
    let mut pods = Pods::start();
    let (a, a_ip) = pods.lab.pod("a");
    let (b, b_ip) = pods.lab.pod("b");
    serve(&a, "a", 8080);
    let to_a = format!("{a_ip}:8080");
    let mut running = Connection::open(&b, &to_a).unwrap();
    running.query().unwrap();

    pods.change(|_| {});
    is_dropped(query(&b, &to_a));
    assert!(query(&pods.lab.node, &to_a).is_ok(), "a node can reach its own pod before the pod is known");

    pods.change(|table| {
        open(table, "a", a_ip);
        open(table, "b", b_ip);
    });
    assert!(query(&b, &to_a).is_ok());

    pods.change(|table| table.set_rules(key("a"), rules(&a_ip.to_string(), &from_set("ab"), &Value::Null)));
    is_dropped(query(&b, &to_a));
    assert!(query(&pods.lab.node, &to_a).is_ok() && running.query().is_ok());

    pods.change(|table| table.set_member(key("b"), member(&b_ip.to_string(), &["ab"], &json!([]))));
    assert!(query(&b, &to_a).is_ok());

    pods.change(|table| table.set_rules(key("b"), rules(&b_ip.to_string(), &Value::Null, &json!([]))));
    is_dropped(query(&b, &to_a));

    let named = json!([{ "peer": "any", "ports": [{ "named": "cd" }] }]);
    pods.change(|table| {
        table.set_member(key("a"), member(&a_ip.to_string(), &[], &json!([["cd", "TCP", 8080]])));
        table.set_rules(key("b"), rules(&b_ip.to_string(), &Value::Null, &named));
    });
    assert!(query(&b, &to_a).is_ok());
    is_dropped(Datagrams::open(&b, &to_a).query());

    let fill = |table: &mut Table| {
        table.set_member(key("a"), member(&a_ip.to_string(), &[], &json!([["cd", "TCP", 8080]])));
        table.set_rules(key("b"), rules(&b_ip.to_string(), &Value::Null, &named));
        open(table, "a", a_ip);
    };
    assert!(pods.restart(fill) > 0, "only the differences are applied");
    assert_eq!(pods.restart(fill), 0, "nothing had to change");
    assert!(query(&b, &to_a).is_ok());

    pods.change(|table| table.set_enabled(false));
    assert!(Datagrams::open(&b, &to_a).query().is_ok(), "no table, no rules");
}

#[test]
fn service_traffic_is_checked_by_client_and_endpoint() {
    let mut pods = Pods::start();
    let (a, a_ip) = pods.lab.pod("a");
    let (b, b_ip) = pods.lab.pod("b");
    serve(&a, "a", 8080);
    serve(&b, "b", 8080);

    let spec = json!({ "type": "NodePort", "ports": [{ "port": 80, "nodePort": 30080 }] });
    pods.lab.change(|table| {
        table.set_service(crate::services::tests::key("web"), service("10.43.0.5", &spec));
        let endpoints = [(a_ip.to_string(), "n1")];
        table.set_slice(crate::services::tests::key("web-1"), slice("web", "TCP", 8080, &endpoints));
    });

    let only = |port: u16| {
        let range = json!({ "range": { "protocol": "TCP", "first": port, "last": port } });
        json!([{ "peer": { "set": "ab" }, "ports": [range] }])
    };
    let node_port = format!("{NODE}:30080");
    for (port, passes) in [(80, false), (8080, true)] {
        pods.change(|table| {
            open(table, "b", b_ip);
            table.set_member(key("b"), member(&b_ip.to_string(), &["ab"], &json!([])));
            table.set_rules(key("a"), rules(&a_ip.to_string(), &only(port), &json!([])));
        });
        for to in ["10.43.0.5:80", &node_port] {
            assert_eq!(query(&b, to).is_ok(), passes, "{to} by {port}");
        }
    }

    assert_eq!(query(&b, &node_port).unwrap(), format!("a {b_ip}"), "the pod's source address is preserved");
    assert!(query(&a, "10.43.0.5:80").is_ok(), "a pod reaches itself");
    is_dropped(query(&a, &format!("{b_ip}:8080")));
}

#[test]
fn egress_rules_apply_to_own_node() {
    let mut pods = Pods::start();
    let (a, addresses) = pods.lab.dual_pod("a");
    serve(&pods.lab.node, "node", 8080);
    serve(&a, "a", 8080);

    let deny =
        json!({ "ingress": [], "egress": [{ "action": "deny", "connections": [{ "peer": "any", "ports": null }] }] });

    // The first case runs with empty neighbour caches, so it also tests neighbour discovery.
    for (mut rules, passes) in [
        (json!({ "admin": deny }), false),
        (json!({ "baseline": deny }), false),
        (json!({ "baseline": deny, "egress": [{ "peer": "any", "ports": null }] }), true),
        (json!({ "egress": [] }), false),
        (json!({ "ingress": [] }), true),
    ] {
        rules["addresses"] = json!(addresses);
        pods.change(|table| table.set_rules(key("a"), PodRules::read(rules.to_string().as_bytes()).ok()));

        for address in &addresses {
            assert!(query(&pods.lab.node, &SocketAddr::new(*address, 8080).to_string()).is_ok(), "probes: {rules}");
        }
        for to in [format!("{NODE}:8080"), format!("[{NODE_V6}]:8080")] {
            assert_eq!(query(&a, &to).is_ok(), passes, "{to}: {rules}");
        }
    }

    assert!(query(&pods.lab.node, "10.42.0.1:8080").is_ok(), "the node is not treated as a pod");
}

#[test]
fn no_other_address_leads_to_own_node() {
    let mut pods = Pods::start();
    let (a, a_ip) = pods.lab.pod("a");
    serve(&pods.lab.node, "node", 6443);

    pods.lab.node.add_address("lo", "10.43.0.10".parse().unwrap());
    pods.lab.node.add_address("lo", "10.42.0.0".parse().unwrap());
    pods.lab.node.add_address(&crate::pod::host_link("a"), "fe80::1".parse().unwrap());
    a.add_address("eth0", "fe80::2".parse().unwrap());
    pods.lab.change(|table| {
        let key = crate::services::tests::key;
        table.set_service(key("api"), service("10.43.0.1", &json!({ "ports": [{ "port": 443 }] })));
        table.set_slice(key("api-1"), slice("api", "TCP", 6443, &[(NODE.to_owned(), "n1")]));
    });

    let link = a.run(|| nix::net::if_::if_nametoindex("eth0").unwrap());
    let link_local = format!("[fe80::1%{link}]:6443");
    let paths = ["10.43.0.1:443", "10.42.0.1:6443", "10.42.0.0:6443", "10.43.0.10:6443", &link_local];
    for to in paths {
        assert!(query(&a, to).is_ok(), "{to} without policies");
    }

    // The pod may reach every port of the pods in kube-system.
    pods.change(|table| {
        table.set_member(key("dns"), member("10.43.0.10", &["ab"], &json!([])));
        table.set_member(key("proxy"), member("10.42.0.0", &["ab"], &json!([])));
        table.set_rules(key("a"), rules(&a_ip.to_string(), &Value::Null, &from_set("ab")));
    });
    for to in paths {
        is_dropped(query(&a, to));
    }
}

#[test]
fn cluster_dns_is_subject_to_policies() {
    let mut pods = Pods::start();
    let (a, a_ip) = pods.lab.pod("a");
    pods.lab.node.add_address("lo", "10.43.0.10".parse().unwrap());

    // The server uses another port, as when port 53 is taken, and replies from the queried address.
    let server = pods.lab.node.run(|| std::net::UdpSocket::bind("10.43.0.10:10053").unwrap());
    std::thread::spawn(move || {
        let mut byte = [0];
        while let Ok((_, peer)) = server.recv_from(&mut byte) {
            let _ = server.send_to(b"names", peer);
        }
    });

    pods.lab.change(|table| table.set_dns_port(Some(10_053)));
    let query_dns = |a: &_| Datagrams::open(a, "10.43.0.10:53").query();

    pods.change(|table| table.set_rules(key("a"), rules(&a_ip.to_string(), &Value::Null, &json!([]))));
    is_dropped(query_dns(&a));

    let names =
        json!([{ "peer": { "set": "ee" }, "ports": [{ "range": { "protocol": "UDP", "first": 53, "last": 53 } }] }]);
    pods.change(|table| {
        table.set_member(key("dns"), member("10.43.0.10", &["ee"], &json!([])));
        table.set_rules(key("a"), rules(&a_ip.to_string(), &Value::Null, &names));
    });
    assert!(query_dns(&a).is_ok());
    is_dropped(query(&a, "10.43.0.10:53"));
}
