//! Tests of the Service that holds the TCP and UDP ports of a Gateway on the nodes' addresses.

use ingress_core::gateway::{CONTROLLER as GATEWAY_CONTROLLER, GROUP};

use super::*;
use crate::routing::test_definitions::{definition, stored_kind};

/// Returns a cluster with a pool, an HTTPS listener on port 8443 from `year`, and a Service from 2026 for `port` of
/// another Gateway.
fn world(year: u16, port: &str) -> World {
    let classes = stored_kind(&definition(GROUP, "GatewayClass", "gatewayclasses", "Cluster"));
    let gateways = stored_kind(&definition(GROUP, "Gateway", "gateways", "Namespaced"));
    let https = json!({
        "metadata": { "creationTimestamp": format!("{year}-01-01T00:00:00Z") },
        "spec": { "gatewayClassName": "mesh", "listeners": [{ "protocol": "HTTPS", "port": 8443 }] },
    });

    let world = pool()
        .with_custom_kinds(&[classes.clone(), gateways.clone()])
        .with(&classes, "", "mesh", json!({ "spec": { "controllerName": GATEWAY_CONTROLLER } }))
        .with(&gateways, "web", "https", https)
        .with(&gateways, "n", "g", json!({ "spec": { "gatewayClassName": "mesh" } }));

    let mut world = service(world, "gateway-g-u-g", port);
    world.change(&SERVICE, "n", "gateway-g-u-g", |service| {
        service["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
        service["metadata"]["ownerReferences"] = json!([{ "kind": "Gateway", "name": "g" }]);
    });
    world
}

#[test]
fn stays_on_the_nodes_and_leaves_an_older_gateway_its_port() {
    for (year, port, expected) in [
        (2025, "5432", "10.0.0.1,10.0.0.2"),
        (2025, "8443/UDP", "10.0.0.1,10.0.0.2"),
        (2027, "8443", "10.0.0.1,10.0.0.2"),
        (2025, "8443", "IngressPortReserved"),
    ] {
        assert_eq!(settle(&mut world(year, port)), [format!("gateway-g-u-g {expected}")], "{year} {port}");
    }
}

#[test]
fn a_pool_alone_is_not_the_advice_for_a_taken_port() {
    let mut world = world(2025, "6443");
    settle(&mut world);

    let status = world.object(&SERVICE, "n", "gateway-g-u-g")["status"].to_string();
    assert!(status.contains("a GatewayClass with dedicated addresses"), "{status}");
}
