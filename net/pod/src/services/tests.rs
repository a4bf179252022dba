//! Tests the table's transactions. `kernel.rs` tests their effect in the kernel.

mod dns;
mod external;
mod kernel;
pub(crate) mod lab;
mod loopback;
mod outages;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::*;

pub(crate) fn node_network() -> NodeNetwork {
    let ranges = |texts: [&str; 2]| texts.map(|text| text.parse().unwrap()).to_vec();
    NodeNetwork {
        own_pods: ranges(["10.42.0.0/24", "fd42:1::/64"]),
        all_pods: ranges(["10.42.0.0/16", "fd42::/16"]),
        services: ranges(["10.43.0.0/16", "fd43::/112"]),
        overlay: vec!["10.42.0.1".parse().unwrap(), "fd42:1::1".parse().unwrap()],
        own_services: vec!["10.43.0.10".parse().unwrap()],
        pools: Pools::new(vec![("198.51.100.200".parse().unwrap(), "198.51.100.250".parse().unwrap())]),
        supports_socket_match: true,
        supports_address_rewrite: true,
    }
}

pub(crate) fn topology() -> Topology {
    Topology { node: "n1".into(), ..Topology::default() }
}

pub(crate) fn key(name: &str) -> ObjectKey {
    ObjectKey::new("default", name)
}

/// Builds a Service with TCP port 80, with `more` merged into its spec.
pub(crate) fn service(ip: &str, more: &Value) -> Option<Service> {
    let mut spec = json!({ "clusterIP": ip, "ports": [{ "port": 80, "protocol": "TCP" }] });
    json_merge(&mut spec, more);
    Service::read(json!({ "spec": spec }).to_string().as_bytes()).unwrap()
}

fn json_merge(into: &mut Value, more: &Value) {
    for (name, value) in more.as_object().into_iter().flatten() {
        into[name] = value.clone();
    }
}

/// Builds a slice of ready `(address, node)` endpoints.
pub(crate) fn slice(service: &str, protocol: &str, port: u16, endpoints: &[(String, &str)]) -> Option<Slice> {
    let endpoints = endpoints.iter().map(|(ip, node)| json!({ "addresses": [ip], "nodeName": node }));
    let json = json!({
        "metadata": { "labels": { "kubernetes.io/service-name": service } }, "addressType": "IPv4",
        "ports": [{ "port": port, "protocol": protocol }], "endpoints": endpoints.collect::<Vec<_>>(),
    });
    Slice::read(json.to_string().as_bytes()).unwrap()
}

fn pods(hosts: &[u8]) -> Vec<(String, &'static str)> {
    hosts.iter().map(|host| (format!("10.42.0.{host}"), "n1")).collect()
}

fn table() -> Table {
    let mut table = Table::new(node_network(), topology());
    table.set_service(key("web"), service("10.43.0.5", &json!({})));
    table.set_slice(key("web-1"), slice("web", "TCP", 8080, &pods(&[2, 3, 4])));
    table
}

/// Checks the transaction that `change` produces for [`table`].
fn check(change: impl FnOnce(&mut Table), expect: &[&str]) {
    let mut table = table();
    table.batch();
    change(&mut table);
    let text = table.batch().text();
    assert_eq!(text.lines().collect::<Vec<_>>(), expect);
    assert!(table.batch().is_empty(), "a change is returned only once");
}

const FRONT: &str = "10.43.0.5 . 6 . 80";

#[test]
fn forwarded_port_follows_its_weights_and_the_endpoints_of_its_backends() {
    let forwards = |web: u32, other: u32| {
        let backend = |name: &str, weight: u32| json!({ "service": { "namespace": "default", "name": name }, "portName": "", "weight": weight });
        let port = json!({ "protocol": "TCP", "port": 80, "backends": [backend("web", web), backend("other", other)] });
        let forwards = json!({ "service": { "namespace": "default", "name": "gateway" }, "ports": [port] });
        Forwards::read(json!({ "forwards": forwards }).to_string().as_bytes()).unwrap()
    };
    let slots = |table: &mut Table| {
        table.batch();
        let (_, elements) = table.everything();
        let own: Vec<_> =
            elements.iter().filter(|one| one.set == "slots4" && one.key.starts_with("10.43.0.9 ")).collect();
        ["10.42.0.1 . 7445", "10.42.0.2 . 8080", "10.42.0.7 . 9090"]
            .map(|target| own.iter().filter(|one| one.data == target).count())
    };

    let mut table = table();
    let gateway = service("10.43.0.9", &json!({})).map(|service| Service { is_gateway: true, ..service });
    table.set_service(key("gateway"), gateway);
    table.set_forwards(key("g"), forwards(3, 1));
    assert_eq!(slots(&mut table), [25, 25, 0]);

    table.set_slice(key("other-1"), slice("other", "TCP", 9090, &pods(&[7])));
    assert_eq!(slots(&mut table), [0, 25, 25]);

    table.set_forwards(key("g"), forwards(3, 7));
    assert_eq!(slots(&mut table), [0, 10, 70]);

    table.set_forwards(key("g"), forwards(1, 0));
    assert_eq!(slots(&mut table), [0, 1, 0]);

    table.set_forwards(key("g"), None);
    assert_eq!(slots(&mut table), [1, 0, 0]);
}

#[test]
fn new_service_adds_chain_and_elements() {
    let text = table().batch().text();
    let slots = [(2, 1_296_367_616), (3, 1_296_367_617), (4, 1_296_367_618)];
    let slots = slots.map(|(host, mark)| format!("{FRONT} . {mark} : 10.42.0.{host} . 8080"));
    let expect = [
        "add chain inet mesh serve4_3".to_owned(),
        "flush chain inet mesh serve4_3".into(),
        "add rule inet mesh serve4_3 meta mark set numgen random mod 3 offset 1296367616".into(),
        "add rule inet mesh serve4_3 meta l4proto { tcp, udp, sctp } dnat ip addr . port to ip daddr . meta l4proto . th \
         dport . meta mark map @slots4"
            .into(),
        "add element inet mesh addresses4 { 10.43.0.5 }".into(),
        "add element inet mesh hairpin4 { 10.42.0.2 . 10.42.0.2, 10.42.0.3 . 10.42.0.3, 10.42.0.4 . 10.42.0.4 }".into(),
        format!("add element inet mesh services4 {{ {FRONT} : goto serve4_3 }}"),
        format!("add element inet mesh slots4 {{ {} }}", slots.join(", ")),
    ];
    assert_eq!(text.lines().collect::<Vec<_>>(), expect);
}

#[test]
fn removing_endpoint_changes_only_its_elements() {
    check(
        |table| table.set_slice(key("web-1"), slice("web", "TCP", 8080, &pods(&[3, 4]))),
        &[
            "add chain inet mesh serve4_2",
            "flush chain inet mesh serve4_2",
            "add rule inet mesh serve4_2 meta mark set numgen random mod 2 offset 1296367616",
            "add rule inet mesh serve4_2 meta l4proto { tcp, udp, sctp } dnat ip addr . port to ip daddr . meta l4proto . \
             th dport . meta mark map @slots4",
            "delete element inet mesh hairpin4 { 10.42.0.2 . 10.42.0.2 }",
            "delete element inet mesh services4 { 10.43.0.5 . 6 . 80 }",
            "delete element inet mesh slots4 { 10.43.0.5 . 6 . 80 . 1296367616, 10.43.0.5 . 6 . 80 . 1296367618 }",
            "add element inet mesh services4 { 10.43.0.5 . 6 . 80 : goto serve4_2 }",
            "add element inet mesh slots4 { 10.43.0.5 . 6 . 80 . 1296367616 : 10.42.0.4 . 8080 }",
            "delete chain inet mesh serve4_3",
        ],
    );
}

#[test]
fn no_op_update_produces_empty_batch() {
    check(|table| table.set_slice(key("web-1"), slice("web", "TCP", 8080, &pods(&[2, 3, 4]))), &[]);
    check(|table| table.set_dead(BTreeSet::from(["n9".into()])), &[]);
    check(|table| table.set_slice(key("other-1"), slice("other", "TCP", 1, &pods(&[9]))), &[]);
    check(|table| table.set_service(key("dns"), service("10.43.0.10", &json!({}))), &[]);
}

#[test]
fn last_endpoint_removal_rejects_and_service_removal_cleans_up() {
    let gone = [
        "delete element inet mesh hairpin4 { 10.42.0.2 . 10.42.0.2, 10.42.0.3 . 10.42.0.3, 10.42.0.4 . 10.42.0.4 }",
        "delete element inet mesh services4 { 10.43.0.5 . 6 . 80 }",
        "delete element inet mesh slots4 { 10.43.0.5 . 6 . 80 . 1296367616, 10.43.0.5 . 6 . 80 . 1296367617, 10.43.0.5 . 6 \
         . 80 . 1296367618 }",
    ];
    let refused = ["add element inet mesh refused4 { 10.43.0.5 . 6 . 80 : goto refuse }"];
    let chain = ["delete chain inet mesh serve4_3"];
    check(|table| table.set_slice(key("web-1"), None), &[&gone[..], &refused, &chain].concat());
    let address = ["delete element inet mesh addresses4 { 10.43.0.5 }"];
    check(|table| table.set_service(key("web"), None), &[&address[..], &gone, &chain].concat());
    check(|table| table.retain(&BTreeSet::new(), &BTreeSet::new()), &[&address[..], &gone, &chain].concat());
}

#[test]
fn chain_that_passes_to_another_service_stays() {
    let mut table = table();
    table.batch();

    table.set_service(key("web"), None);
    table.set_service(key("next"), service("10.43.0.6", &json!({})));
    table.set_slice(key("next-1"), slice("next", "TCP", 8080, &pods(&[5, 6, 7])));
    let text = table.batch().text();
    assert!(text.contains("goto serve4_3") && !text.contains(" chain "), "{text}");
}

#[test]
fn reassigned_address_is_never_claimed_twice() {
    let mut table = table();
    table.batch();
    // The new owner's creation arrives before the old owner's deletion.
    table.set_service(key("web2"), service("10.43.0.5", &json!({})));
    assert!(table.batch().is_empty());
    table.set_service(key("web"), None);
    let text = table.batch().text();
    assert!(text.contains("add element inet mesh refused4 { 10.43.0.5 . 6 . 80 : goto refuse }"), "{text}");
}

#[test]
fn endpoints_on_a_dead_node_are_withdrawn_and_restored() {
    let mut table = table();
    let endpoints = [pods(&[2]), vec![("10.42.1.2".to_owned(), "n2")]].concat();
    table.set_slice(key("web-1"), slice("web", "TCP", 8080, &endpoints));
    table.batch();
    table.set_dead(BTreeSet::from(["n2".into()]));
    let text = table.batch().text();
    assert!(text.contains("services4 { 10.43.0.5 . 6 . 80 : goto serve4_1 }"), "{text}");
    let end = "slots4 { 10.43.0.5 . 6 . 80 . 1296367617 }\n\
               add element inet mesh services4 { 10.43.0.5 . 6 . 80 : goto serve4_1 }\n\
               delete chain inet mesh serve4_2\n";
    assert!(text.ends_with(end), "{text}");
    table.set_dead(BTreeSet::new());
    let text = table.batch().text();
    assert!(text.contains("1296367617 : 10.42.1.2 . 8080"), "{text}");
}

#[test]
fn udp_frontend_reports_remaining_endpoints() {
    let mut table = Table::new(node_network(), topology());
    table.set_service(key("dns"), service("10.43.0.6", &json!({ "ports": [{ "port": 53, "protocol": "UDP" }] })));
    table.set_slice(key("dns-1"), slice("dns", "UDP", 53, &pods(&[2, 3])));
    table.batch();
    table.set_slice(key("dns-1"), slice("dns", "UDP", 53, &pods(&[2, 3, 4])));
    assert!(table.batch().withdrawn().is_empty());
    table.set_slice(key("dns-1"), slice("dns", "UDP", 53, &pods(&[2, 4])));
    let keep: Vec<_> = table.batch().withdrawn().iter().flat_map(|one| one.keep.clone()).collect();
    assert_eq!(keep, ["10.42.0.2:53".parse().unwrap(), "10.42.0.4:53".parse().unwrap()]);
}

#[test]
fn udp_flows_stay_with_a_terminating_endpoint_until_it_is_gone() {
    for policy in ["Cluster", "Local"] {
        let ports = json!([{ "port": 53, "nodePort": 30053, "protocol": "UDP" }]);
        let remote = ["10.42.1.2", "10.42.1.3"].map(|address| (address.to_owned(), "n2"));
        let mut endpoints = slice("game", "UDP", 53, &remote).unwrap();

        let mut table = Table::new(node_network(), topology());
        table.set_service(
            key("game"),
            service("10.43.0.6", &json!({ "ports": ports, "externalTrafficPolicy": policy })),
        );
        table.set_slice(key("game"), Some(endpoints.clone()));
        table.batch();

        endpoints.endpoints[0].ready = false;
        endpoints.endpoints[0].terminating = true;
        table.set_slice(key("game"), Some(endpoints.clone()));
        assert!(table.batch().withdrawn().is_empty(), "{policy}");

        // With `Local`, this node's own clients have flows through the NodePort to other nodes.
        endpoints.endpoints.remove(0);
        table.set_slice(key("game"), Some(endpoints));
        let batch = table.batch();
        let kept = batch.withdrawn().iter().map(|cleanup| format!("{} {:?}", cleanup.frontend.port, cleanup.keep));
        assert_eq!(kept.collect::<Vec<_>>(), ["30053 {10.42.1.3:53}", "53 {10.42.1.3:53}"], "{policy}");
    }
}
