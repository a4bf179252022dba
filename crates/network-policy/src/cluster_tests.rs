//! Tests cluster-wide policies on the nine pods of [`super::tests`], following the upstream conformance tests: the
//! order of tiers, priorities and rules, the Pass action, and unknown fields.

use api_json::{Value, json};

use super::cluster::{names_nodes, resolve_nodes};
use super::tests::{ALL, World};

/// Builds a policy for the pods in namespace `x`.
fn policy(tier: &str, priority: u32, direction: &str, rules: &[Value]) -> Value {
    let subject = json!({ "namespaces": { "matchLabels": { "ns": "x" } } });
    let spec = json!({ "tier": tier, "priority": priority, "subject": subject, direction: rules });
    json!({ "kind": "ClusterNetworkPolicy", "spec": spec })
}

fn of(namespace: &str) -> Value {
    json!([{ "namespaces": { "matchLabels": { "ns": namespace } } }])
}

fn from(action: &str, namespace: &str) -> Value {
    json!({ "action": action, "from": of(namespace) })
}

/// Checks which pods reach `x/a` under these cluster-wide and namespace policies.
fn reached(cluster: &[Value], own: &[Value], port: &str, expect: &str) {
    let mut world = World::new();
    world.policies(own);
    world.cluster_policies(cluster);
    assert_eq!(world.around(port)[0], expect, "{port} under {} and {}", json!(cluster), json!(own));
}

#[test]
fn first_match_wins_by_priority_then_rule_order() {
    let admin = |priority, rules: &[Value]| policy("Admin", priority, "ingress", rules);
    reached(&[admin(1, &[from("Deny", "y")])], &[], "TCP 80", "xb xc za zb zc");
    reached(&[admin(1, &[from("Accept", "y"), from("Deny", "y")])], &[], "UDP 53", ALL);
    reached(&[admin(9, &[from("Accept", "y")]), admin(8, &[from("Deny", "y")])], &[], "TCP 80", "xb xc za zb zc");
    reached(&[admin(7, &[from("Accept", "y")]), admin(8, &[from("Deny", "y")])], &[], "TCP 80", ALL);
    reached(&[admin(1, &[])], &[], "TCP 80", ALL);
}

#[test]
fn tiers_are_evaluated_in_order() {
    let isolated = json!({ "podSelector": {}, "ingress": [{ "from": [{ "podSelector": {} }] }] });
    let all = |action| json!({ "action": action, "from": [{ "namespaces": {} }] });
    let baseline = policy("Baseline", 0, "ingress", &[from("Accept", "z"), all("Deny")]);

    reached(std::slice::from_ref(&baseline), &[], "TCP 80", "za zb zc");
    reached(std::slice::from_ref(&baseline), std::slice::from_ref(&isolated), "TCP 80", "xb xc");

    let pass = policy("Admin", 1, "ingress", &[from("Accept", "y"), from("Pass", "z"), from("Deny", "z")]);
    reached(&[pass.clone(), baseline], &[], "TCP 80", "ya yb yc za zb zc");
    reached(&[pass], &[isolated], "TCP 80", "xb xc ya yb yc");
}

#[test]
fn rules_affect_only_their_direction() {
    let mut world = World::new();
    let to =
        json!({ "action": "Deny", "to": of("z"), "protocols": [{ "tcp": { "destinationPort": { "number": 80 } } }] });
    world.cluster_policies(&[policy("Admin", 1, "egress", &[to])]);

    assert_eq!(world.around("TCP 80"), [ALL, "xb xc ya yb yc"]);
    assert_eq!(world.around("TCP 81"), [ALL, ALL]);
}

#[test]
fn parses_port_forms_of_all_versions() {
    for (ports, port, denied) in [
        (
            json!({ "protocols": [{ "tcp": { "destinationPort": { "range": { "start": 70, "end": 90 } } } }] }),
            "TCP 80",
            true,
        ),
        (json!({ "protocols": [{ "udp": {} }] }), "UDP 5", true),
        (json!({ "protocols": [{ "udp": {} }] }), "TCP 5", false),
        (json!({ "protocols": [{ "destinationNamedPort": "web" }] }), "TCP 80", true),
        (json!({ "protocols": [{ "destinationNamedPort": "web" }] }), "TCP 81", false),
        (json!({ "ports": [{ "portNumber": { "protocol": "SCTP", "port": 9003 } }] }), "SCTP 9003", true),
        (json!({ "ports": [{ "portRange": { "start": 1, "end": 9 } }, { "namedPort": "web" }] }), "TCP 80", true),
    ] {
        let mut rule = from("Deny", "y");
        rule.as_object_mut().unwrap().extend(ports.as_object().unwrap().clone());
        reached(&[policy("Admin", 1, "ingress", &[rule])], &[], port, if denied { "xb xc za zb zc" } else { ALL });
    }
}

#[test]
fn older_kinds_are_equivalent() {
    let spec =
        |rules: &[Value]| json!({ "priority": 5, "subject": { "pods": { "podSelector": {} } }, "ingress": rules });
    let admin = json!({ "kind": "AdminNetworkPolicy", "spec": spec(&[from("Allow", "y"), from("Pass", "z")]) });
    let everybody = json!({ "action": "Deny", "from": [{ "namespaces": {} }] });
    let baseline = json!({ "kind": "BaselineAdminNetworkPolicy", "spec": spec(&[everybody]) });
    reached(&[admin, baseline], &[], "TCP 80", "ya yb yc");
}

#[test]
fn unknown_fields_fail_closed() {
    let strange = |action: &str| json!({ "action": action, "from": [{ "galaxies": {} }] });
    reached(&[policy("Admin", 1, "ingress", &[strange("Accept"), from("Deny", "y")])], &[], "TCP 80", "xb xc za zb zc");
    for action in ["Deny", "Pass", "Ponder"] {
        reached(&[policy("Admin", 1, "ingress", &[strange(action)])], &[], "TCP 80", "");
    }
}

#[test]
fn node_selectors_resolve_to_addresses() {
    let to = json!({ "action": "Deny", "to": [{ "nodes": { "matchLabels": { "disk": "ssd" } } }] });
    let mut policy = policy("Admin", 1, "egress", &[to]);
    assert!(names_nodes(&policy));

    let node = |disk: &str, ip: &str| json!({ "metadata": { "labels": { "disk": disk } }, "status": { "addresses": [{ "address": ip }, { "address": "n" }] } });
    resolve_nodes(&mut policy, &[node("ssd", "192.0.2.1"), node("hdd", "192.0.2.2"), node("ssd", "2001:db8::1")]);
    assert_eq!(policy["spec"]["egress"][0]["to"], json!([{ "networks": ["192.0.2.1/32", "2001:db8::1/128"] }]));
    assert!(!names_nodes(&policy));
}
