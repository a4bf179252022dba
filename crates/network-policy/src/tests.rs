//! Tests policies on nine pods: `a`, `b` and `c` in each of the namespaces `x`, `y` and `z`. Each test applies policies
//! in `x` and checks the traffic to and from `x/a`.

use std::collections::BTreeMap;

use api_json::{Value, json};

use super::*;

/// A compiler and the state that a data plane would receive from it.
#[derive(Default)]
pub(crate) struct World {
    compiler: Compiler,
    emitted: BTreeMap<(ChangeKind, Key), Value>,
    /// The policies of `x`, for direct evaluation without compiling.
    policies: Vec<Policy>,
    cluster: BTreeMap<String, ClusterPolicy>,
}

fn key(namespace: &str, name: &str) -> Key {
    (namespace.to_owned(), name.to_owned())
}

fn ip(namespace: &str, name: &str) -> String {
    let number = |text: &str| text.bytes().next().map_or(0, |byte| byte - b'a');
    format!("10.42.{}.{}", number(namespace), number(name) + 2)
}

fn pod(namespace: &str, name: &str) -> Pod {
    // Each pod has its own number for the named port.
    let web = if name == "c" { 81 } else { 80 };
    let object = json!({
        "metadata": { "labels": { "pod": name } },
        "spec": { "containers": [{ "ports": [{ "name": "web", "containerPort": web }] }] },
        "status": { "phase": "Running", "podIPs": [{ "ip": ip(namespace, name) }] },
    });
    Pod { is_local: true, ..Pod::read(&object).unwrap() }
}

impl World {
    pub(crate) fn new() -> Self {
        let mut world = Self::default();
        for namespace in ["x", "y", "z"] {
            let object = json!({ "metadata": { "labels": { "ns": namespace } } });
            world.compiler.set_namespace(namespace, Some(&object));
            for name in ["a", "b", "c"] {
                world.compiler.set_pod(key(namespace, name), Some(pod(namespace, name)));
            }
        }

        world.sync();
        world
    }

    /// Applies the pending changes and returns their number.
    fn sync(&mut self) -> usize {
        let changes = self.compiler.changes();
        let count = changes.len();
        for Change { kind, pod, json } in changes {
            match json {
                Some(json) => drop(self.emitted.insert((kind, pod), serde_json::from_slice(&json).unwrap())),
                None => drop(self.emitted.remove(&(kind, pod))),
            }
        }
        count
    }

    pub(crate) fn policies(&mut self, specs: &[Value]) {
        for (number, spec) in specs.iter().enumerate() {
            let mut policy = json!({ "spec": spec });
            api::kinds::network_policy::NETWORK_POLICY.default(&mut policy);
            self.compiler.set_policy(key("x", &number.to_string()), Some(&policy));
            self.policies.push(Policy::read("x", &policy));
        }
        self.sync();
    }

    pub(crate) fn cluster_policies(&mut self, objects: &[Value]) {
        for (number, object) in objects.iter().enumerate() {
            let name = number.to_string();
            self.compiler.set_cluster_policy(&name, Some(object));
            self.cluster.extend(ClusterPolicy::read(object).map(|policy| (name, policy)));
        }
        self.sync();
    }

    fn passes(&self, side: &Key, direction: &str, other: &Key, destination: (&Key, &str, u64)) -> bool {
        let Some(rules) = self.emitted.get(&(ChangeKind::Rules, side.clone())) else { return true };
        let matches_any = |list: &Value| self.matches_any(list, other, destination);
        let ruled = |tier: &str| {
            let rules = rules[tier][direction].as_array()?;
            let first = rules.iter().find(|rule| matches_any(&rule["connections"]))?;
            (first["action"] != "pass").then(|| first["action"] == "accept")
        };

        let own = &rules[direction];
        ruled("admin")
            .unwrap_or_else(|| if own.is_array() { matches_any(own) } else { ruled("baseline").unwrap_or(true) })
    }

    fn matches_any(&self, list: &Value, other: &Key, destination: (&Key, &str, u64)) -> bool {
        let Some(rules) = list.as_array() else { return false };
        let (server, protocol, port) = destination;

        let member = |key: &Key| self.emitted.get(&(ChangeKind::Member, key.clone())).cloned().unwrap_or_default();
        let is_in = |set: &Value| member(other)["sets"].as_array().is_some_and(|sets| sets.contains(set));
        let address: std::net::IpAddr = ip(&other.0, &other.1).parse().unwrap();
        let covers = |range: &Value| range.as_str().unwrap().parse::<ipnet::IpNet>().unwrap().contains(&address);

        rules.iter().any(|rule| {
            let peer = &rule["peer"];
            let ports = &rule["ports"];
            let block = &peer["block"];
            let fits = *peer == "any"
                || is_in(&peer["set"])
                || (block.is_object()
                    && covers(&block["cidr"])
                    && !block["except"].as_array().unwrap().iter().any(covers));

            let open = |one: &Value| match one.get("range") {
                Some(range) => {
                    let first = range["first"].as_u64().unwrap();
                    let last = range["last"].as_u64().unwrap();
                    range["protocol"] == protocol && (first..=last).contains(&port)
                }
                None => {
                    let entry = json!([one["named"], protocol, port]);
                    member(server)["ports"].as_array().is_some_and(|ports| ports.contains(&entry))
                }
            };

            fits && ports.as_array().is_none_or(|ports| ports.iter().any(open))
        })
    }

    fn reaches(&self, from: &Key, to: &Key, protocol: &str, port: u64) -> bool {
        let destination = (to, protocol, port);
        [(from, "egress", to), (to, "ingress", from)].into_iter().all(|(side, direction, other)| {
            let passes = self.passes(side, direction, other, destination);
            let agrees = (self.policies.is_empty() && self.cluster.is_empty())
                || self.evaluate(side, direction, other, destination) == passes;
            assert!(agrees, "{direction} of {side:?} with {other:?}: the compiled result is {passes}");
            passes
        })
    }

    /// Returns whether direct evaluation allows the connection.
    fn evaluate(&self, side: &Key, direction: &str, other: &Key, (_, protocol, port): (&Key, &str, u64)) -> bool {
        let labels = [("ns".to_owned(), other.0.clone())];
        let own = pod(&side.0, &side.1);
        let peer = pod(&other.0, &other.1);
        let end = ConnectionPeer { address: peer.addresses[0], pod: Some((&other.0, &labels, &peer)) };

        let direction = if direction == "ingress" { Direction::Ingress } else { Direction::Egress };
        let policies = self.policies.iter().filter(|_| side.0 == "x").map(|policy| ("p", policy));
        let destination = (Protocol::read(protocol), port.try_into().unwrap());
        let own_labels = [("ns".to_owned(), side.0.clone())];

        let verdict = evaluate_connection(&self.cluster, policies, (&own_labels, &own), direction, end, destination);
        !matches!(verdict, PolicyVerdict::Dropped(_) | PolicyVerdict::Denied(_))
    }

    /// Returns the pods that can reach `x/a` and the pods that it can reach, on a port such as `TCP 80`.
    pub(crate) fn around(&self, port: &str) -> [String; 2] {
        let (protocol, port) = port.split_once(' ').unwrap();
        let port = port.parse().unwrap();
        let own = key("x", "a");

        let pods = ["x", "y", "z"].map(|namespace| ["a", "b", "c"].map(|name| key(namespace, name)));
        let others: Vec<Key> = pods.into_iter().flatten().filter(|other| *other != own).collect();

        let names = |reached: &dyn Fn(&Key) -> bool| {
            let names =
                others.iter().filter(|other| reached(other)).map(|(namespace, name)| format!("{namespace}{name}"));
            names.collect::<Vec<_>>().join(" ")
        };
        [
            names(&|other| self.reaches(other, &own, protocol, port)),
            names(&|other| self.reaches(&own, other, protocol, port)),
        ]
    }
}

pub(crate) const ALL: &str = "xb xc ya yb yc za zb zc";

/// Applies policies in `x`, then checks the traffic to and from `x/a` on a port.
fn check(specs: &[Value], port: &str, to: &str, from: &str) {
    let mut world = World::new();
    world.policies(specs);
    assert_eq!(world.around(port), [to, from], "{port} under {}", json!(specs));
}

fn ingress(rule: &Value) -> Value {
    json!({ "podSelector": {}, "ingress": [rule] })
}

#[test]
fn isolates_selected_pod_in_listed_directions() {
    check(&[], "TCP 80", ALL, ALL);
    check(&[json!({ "podSelector": {} })], "TCP 80", "", "ya yb yc za zb zc");
    check(&[json!({ "podSelector": {}, "policyTypes": ["Egress"] })], "TCP 80", "ya yb yc za zb zc", "");
    check(&[json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"] })], "UDP 80", "", "");
    check(&[json!({ "podSelector": { "matchLabels": { "pod": "b" } } })], "TCP 80", ALL, "xc ya yb yc za zb zc");
    check(&[json!({})], "TCP 80", "", "ya yb yc za zb zc");
    check(&[ingress(&json!({}))], "SCTP 80", ALL, ALL);
}

/// Checks which pods reach `x/a` under this ingress rule.
fn reached(rule: &Value, port: &str, by: &str) {
    let mut world = World::new();
    world.policies(&[json!({ "podSelector": {}, "ingress": [rule] })]);
    assert_eq!(world.around(port)[0], by, "{port} under {rule}");
}

/// Checks which pods `x/a` reaches under these egress rules.
fn reaches(rules: &[Value], port: &str, expect: &str) {
    let mut world = World::new();
    world.policies(&[json!({ "podSelector": {}, "policyTypes": ["Egress"], "egress": rules })]);
    assert_eq!(world.around(port)[1], expect, "{port} under {rules:?}");
}

#[test]
fn selects_peers_by_pod_namespace_or_both() {
    let pod = json!({ "podSelector": { "matchLabels": { "pod": "b" } } });
    let namespace = json!({ "namespaceSelector": { "matchLabels": { "ns": "y" } } });
    let both = json!({ "podSelector": pod["podSelector"], "namespaceSelector": namespace["namespaceSelector"] });
    let not = |key: &str, value: &str| json!({ "matchExpressions": [{ "key": key, "operator": "NotIn", "values": [value] }] });
    for (peers, expect) in [
        (json!([pod]), "xb"),
        (json!([namespace]), "ya yb yc"),
        (json!([both]), "yb"),
        (json!([pod, namespace]), "xb ya yb yc"),
        (json!([{ "namespaceSelector": {} }]), ALL),
        (json!([{ "podSelector": {} }]), "xb xc"),
        (json!([{ "namespaceSelector": {}, "podSelector": pod["podSelector"] }]), "xb yb zb"),
        (json!([{ "namespaceSelector": not("ns", "x"), "podSelector": not("pod", "a") }]), "yb yc zb zc"),
        (json!([]), ALL),
    ] {
        reached(&json!({ "from": peers }), "TCP 80", expect);
        reaches(&[json!({ "to": peers })], "TCP 80", expect);
    }
}

#[test]
fn ip_block_honours_exceptions() {
    let block = |cidr: &str, except: &[&str]| json!({ "to": [{ "ipBlock": { "cidr": cidr, "except": except } }] });
    let net = format!("{}/24", ip("y", "a"));
    let ya = format!("{}/32", ip("y", "a"));

    reaches(&[block(&net, &[])], "TCP 80", "ya yb yc");
    reaches(&[block(&net, &[&ya])], "TCP 80", "yb yc");
    reaches(&[block(&net, &[&ya]), block(&ya, &[])], "TCP 80", "ya yb yc");
    reaches(&[block("::/0", &[])], "TCP 80", "");
}

#[test]
fn matches_port_numbers_ranges_and_names() {
    for (ports, port, open) in [
        (json!([{ "port": 80 }]), "TCP 80", true),
        (json!([{ "port": 80 }]), "UDP 80", false),
        (json!([{ "port": 80 }]), "TCP 81", false),
        (json!([{ "port": 80, "protocol": "SCTP" }]), "SCTP 80", true),
        (json!([{ "protocol": "UDP" }]), "UDP 5000", true),
        (json!([{ "port": 70, "endPort": 81 }]), "TCP 81", true),
        (json!([{ "port": 70, "endPort": 79 }]), "TCP 80", false),
        (json!([{ "port": 1 }, { "port": "web" }]), "TCP 80", true),
        (json!([{ "port": "web" }]), "TCP 81", false),
        (json!([{ "port": "none" }]), "TCP 80", false),
    ] {
        reached(&json!({ "ports": ports }), port, if open { ALL } else { "" });
    }

    // Each destination pod resolves the name to its own number.
    let named = json!({ "ports": [{ "port": "web" }] });
    reaches(std::slice::from_ref(&named), "TCP 80", "xb ya yb za zb");
    reaches(&[named], "TCP 81", "xc yc zc");
}

#[test]
fn policies_are_additive() {
    let from = |pod: &str| ingress(&json!({ "from": [{ "podSelector": { "matchLabels": { "pod": pod } } }] }));
    let deny = json!({ "podSelector": {} });
    let rest = "ya yb yc za zb zc";

    check(&[deny.clone(), from("b")], "TCP 80", "xb", rest);
    check(&[deny.clone(), from("b"), from("c")], "TCP 80", "xb xc", rest);
    check(&[deny, ingress(&json!({}))], "TCP 80", ALL, ALL);
}

#[test]
fn pod_rules_precede_enforcement_marker() {
    let mut world = World::new();
    let policy = json!({ "spec": { "podSelector": {}, "policyTypes": ["Ingress"] } });

    for (current, expected_index) in [(Some(&policy), 9), (None, 0)] {
        world.compiler.set_policy(key("x", "p"), current);
        let changes = world.compiler.changes();
        assert_eq!(changes.iter().position(|change| change.pod == Key::default()), Some(expected_index));
    }
}

#[test]
fn emits_only_changes() {
    let mut world = World::new();
    assert!(world.emitted.is_empty(), "nothing is emitted without policies");

    let peers = json!([{ "namespaceSelector": { "matchLabels": { "ns": "y" } }, "podSelector": {} }]);
    world.policies(&[json!({ "podSelector": { "matchLabels": { "pod": "a" } }, "ingress": [{ "from": peers }] })]);
    assert_eq!(world.emitted.len(), 10 + 3, "rules of nine pods, the marker, three members");
    assert_eq!(world.around("TCP 80")[0], "ya yb yc");

    // Direct evaluation knows only the original nine pods.
    world.policies.clear();

    // Add a pod that is not a peer and one that is, then remove one.
    world.compiler.set_pod(key("z", "d"), Some(Pod { is_local: false, ..pod("z", "d") }));
    assert_eq!(world.sync(), 0);
    world.compiler.set_pod(key("y", "d"), Some(Pod { is_local: false, ..pod("y", "d") }));
    assert_eq!(world.sync(), 1);
    world.compiler.set_pod(key("y", "a"), None);
    assert_eq!(world.sync(), 2, "its rules and its set membership");

    // Change a namespace's labels.
    world.compiler.set_namespace("z", Some(&json!({ "metadata": { "labels": { "ns": "y" } } })));
    assert_eq!(world.sync(), 4);
    assert_eq!(world.around("TCP 80")[0], "yb yc za zb zc");

    world.compiler.set_policy(key("x", "0"), None);
    world.sync();
    assert!(world.emitted.is_empty(), "{:?}", world.emitted);
}

#[test]
fn ignores_host_network_and_terminated_pods() {
    let read = |spec: Value, phase: &str| Pod::read(&json!({ "spec": spec, "status": { "phase": phase } }));
    assert!(read(json!({}), "Pending").is_some());
    assert!(read(json!({ "hostNetwork": true }), "Running").is_none() && read(json!({}), "Failed").is_none());
}
