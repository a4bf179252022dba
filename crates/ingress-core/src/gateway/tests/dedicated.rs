//! Tests Gateways with dedicated addresses.

use std::collections::BTreeSet;

use super::*;

fn class() -> Value {
    json!({ "metadata": { "annotations": { "mesh.dev/addresses": "dedicated" } }, "spec": { "controllerName": CONTROLLER } })
}

fn gateway(addresses: Value) -> Value {
    let listeners = [listener("any", json!({})), listener("wild", json!({ "hostname": "*.b.test" }))];
    json!({ "metadata": { "uid": "u" }, "spec": { "gatewayClassName": "own", "listeners": listeners, "addresses": addresses } })
}

fn given(ip: &str) -> Value {
    json!({ "status": { "loadBalancer": { "ingress": [{ "ip": ip }] } } })
}

/// Builds a shared Gateway and the dedicated Gateways `a` and `b`. Each has a route to a different port of one Service.
fn three() -> Objects {
    let mut objects = world(json!([listener("one", json!({}))])).with("gatewayclasses", "", "own", class());
    for (name, ip) in [("a", "198.51.100.1"), ("b", "198.51.100.2")] {
        objects = objects.with("gateways", "infra", name, gateway(json!([])));
        objects = objects.with("services", "infra", &format!("gateway-{name}-u"), given(ip));
    }
    for (name, port) in [("a", 1), ("b", 2), ("gw", 3)] {
        let route = route(json!({ "name": name }), json!([]), json!([{ "name": "v1", "port": port }]));
        objects = objects.with("httproutes", "infra", name, route);
    }
    objects
}

fn rule(table: &Table, address: &str, path: &str) -> Option<Arc<crate::Rule>> {
    let method = ::http::Method::GET;
    let headers = ::http::HeaderMap::new();
    let request = RouteRequest {
        port: 80,
        target: &crate::Target::new("a.test", path).unwrap(),
        method: &method,
        headers: &headers,
    };
    Some(table.at(address.parse().ok(), 80)?.find(&request)?.rule)
}

#[test]
fn each_address_serves_its_gateway_routes_and_challenges() {
    let evaluated = evaluate(&three());
    let challenges = crate::acme::challenge_source("t", BTreeSet::from(["a.test".to_owned()]));
    let table = Table::new(evaluated.sources.values().chain(&challenges).map(|source| ("", source)));
    for (address, expect) in
        [("198.51.100.1", Some(1)), ("198.51.100.2", Some(2)), ("", Some(3)), ("198.51.100.3", None)]
    {
        let port = rule(&table, address, "/").map(|rule| rule.backends[0].port.clone());
        assert_eq!(port, expect.map(crate::Port::Number), "{address}");
    }
    let challenge = rule(&table, "198.51.100.1", "/.well-known/acme-challenge/0123456789abcdef0123456789abcdef");
    assert_eq!(challenge.expect("a rule").filters, [crate::source::Filter::Challenge("t".into())]);
    assert_eq!(
        status(&evaluated, "gateways", "b")["addresses"],
        json!([{ "type": "IPAddress", "value": "198.51.100.2" }])
    );
}

#[test]
fn host_of_another_listener_is_misdirected() {
    let evaluated = evaluate(&three());
    let table = Table::new(evaluated.sources.values().map(|source| ("", source)));
    let own = table.at("198.51.100.1".parse().ok(), 80).expect("its table");
    for (named, host, expect) in [
        ("a.test", "c.test", false),
        ("x.b.test", "y.b.test", false),
        ("a.test", "x.b.test", true),
        ("x.b.test", "a.test", true),
    ] {
        assert_eq!(own.is_misdirected(80, named, host), expect, "{named} {host}");
    }
}

#[test]
fn routes_follow_their_gateway_when_its_class_changes() {
    let mut objects = three();
    let mut incremental = GatewayEvaluator::default();
    incremental.update(&objects, objects.keys());
    objects.0.retain(|(_, one)| meta::name(one) != "mesh");
    let objects = objects.with("gatewayclasses", "", "mesh", class());
    incremental.update(&objects, Key::new("gatewayclasses", "", "mesh"));
    let evaluated = evaluation(&incremental, &objects);
    assert!(evaluated.sources.values().all(|source| source.routes.is_empty() && !source.dedicated.is_empty()));
    let features = status(&evaluated, "gatewayclasses", "mesh")["supportedFeatures"].clone();
    assert!(features.as_array().expect("features").contains(&json!({ "name": "GatewayStaticAddresses" })));
}

#[test]
fn gateway_is_programmed_once_it_has_requested_addresses() {
    let refused = || json!({ "status": { "conditions": [{ "status": "False", "message": "none is free" }] } });
    let ip = |ip: &str| json!([{ "type": "IPAddress", "value": ip }]);
    for (request, service, accepted, programmed) in [
        (json!([]), json!({}), "True/Accepted", "False/AddressNotAssigned"),
        (json!([]), refused(), "True/Accepted", "False/AddressNotAssigned"),
        (json!([{ "type": "IPAddress" }]), given("198.51.100.1"), "True/Accepted", "True/Programmed"),
        (ip("198.51.100.1"), given("198.51.100.1"), "True/Accepted", "True/Programmed"),
        (ip("198.51.100.2"), given("198.51.100.1"), "True/Accepted", "False/AddressNotUsable"),
        (ip("198.51.100.2"), refused(), "True/Accepted", "False/AddressNotUsable"),
        (json!([{ "type": "Hostname", "value": "a.test" }]), json!({}), "False/UnsupportedAddress", "False/Invalid"),
    ] {
        let objects = Objects::default().with("gatewayclasses", "", "own", class());
        let objects =
            objects.with("gateways", "d", "a", gateway(request.clone())).with("services", "d", "gateway-a-u", service);
        let expect = [format!("Accepted={accepted}"), format!("Programmed={programmed}")];
        assert_eq!(conditions(&status(&evaluate(&objects), "gateways", "a"))[..2], expect, "{request}");
    }
}

#[test]
fn service_name_is_valid_for_any_gateway() {
    let name = |name: &str| service::name(&json!({ "metadata": { "name": name, "uid": "0123abcd-ffff" } })).name;
    assert_eq!(name("1.a"), "gateway-1-a-0123abcd");
    assert_eq!(name(&"a".repeat(253)).len(), 63);
}
