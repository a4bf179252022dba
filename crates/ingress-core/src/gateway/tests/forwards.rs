//! Tests TCPRoutes and UDPRoutes.

use super::*;

/// A Gateway with TCP and UDP listeners on port 53, and a Service that names that port after its protocol.
fn dns() -> Objects {
    let listeners = ["TCP", "UDP"].map(|protocol| listener(protocol, json!({ "protocol": protocol, "port": 53 })));
    let ports = ["TCP", "UDP"].map(|protocol| json!({ "name": protocol, "protocol": protocol, "port": 53 }));

    world(json!(listeners)).with("services", "infra", "dns", json!({ "spec": { "ports": ports } }))
}

fn route_of_year(year: u16, port: u16, weight: u32) -> Value {
    let mut route =
        route(json!({ "name": "gw" }), json!([]), json!([{ "name": "dns", "port": port, "weight": weight }]));
    route["metadata"]["creationTimestamp"] = format!("{year}-01-01T00:00:00Z").into();
    route
}

/// Returns the backends of each forwarded port as `SERVICE:PORT*WEIGHT`.
fn forwarded(objects: &Objects) -> Vec<String> {
    let gateway = evaluate(objects).sources.remove(&Key::new("gateways", "infra", "gw").unwrap()).unwrap();
    let describe = |port: &crate::source::Forward| {
        port.backends.iter().map(|to| format!("{}:{}*{}", to.service.name, to.port_name, to.weight)).collect()
    };
    gateway.forwards.unwrap().ports.iter().map(describe).collect()
}

#[test]
fn the_oldest_route_of_each_protocol_gets_the_port() {
    assert_eq!(forwarded(&dns()), ["", ""]);

    let objects = dns()
        .with("tcproutes", "infra", "a", route_of_year(2026, 53, 1))
        .with("tcproutes", "infra", "b", route_of_year(2025, 53, 2))
        .with("udproutes", "infra", "c", route_of_year(2026, 53, 3));
    assert_eq!(forwarded(&objects), ["dns:TCP*2", "dns:UDP*3"]);
    check_incremental(&objects);
}

#[test]
fn a_backend_without_that_port_keeps_its_share_and_refuses_it() {
    let objects = dns().with("tcproutes", "infra", "a", route_of_year(2026, 54, 7));

    assert_eq!(forwarded(&objects), [":*7", ""]);
    let route = status(&evaluate(&objects), "tcproutes", "a");
    assert_eq!(conditions(&route["parents"][0]), ["Accepted=True/Accepted", "ResolvedRefs=False/BackendNotFound"]);
}

#[test]
fn a_shared_gateway_has_a_service_only_for_its_forwarded_ports() {
    let ports = |listeners: Value| {
        let objects = world(listeners);
        let gateway = objects.get("gateways", &Name::new("infra", "gw")).unwrap();
        let class = objects.get("gatewayclasses", &class_of(&gateway)).unwrap();
        service::desired(&objects, &gateway, &class, Vec::new()).map(|service| service["spec"]["ports"].clone())
    };
    let http = listener("http", json!({}));
    let tcp = |port: u16| listener("tcp", json!({ "protocol": "TCP", "port": port }));

    assert_eq!(ports(json!([http, tcp(443)])), None);
    assert_eq!(ports(json!([http, tcp(25)])), Some(json!([{ "name": "tcp-25", "port": 25, "protocol": "TCP" }])));
}
