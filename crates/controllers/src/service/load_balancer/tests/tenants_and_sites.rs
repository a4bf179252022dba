//! Tests the limits on tenants' Services and on public addresses.

use auth::exposure::{PUBLIC, RESTRICTED};

use super::*;

fn tenant(world: World, name: &str, port: &str, spec: &Value) -> World {
    with(world, name, port, spec, json!({ RESTRICTED: "true", "metallb.io/allow-shared-ip": "x" }))
}

fn labelled(world: World, name: &str, public: &str) -> World {
    let mut object = Value::clone(&world.object(&SERVICE, "n", name));
    object["metadata"]["labels"] = json!({ PUBLIC: public });
    world.with(&SERVICE, "n", name, object)
}

/// A public server, a server behind a 1:1 NAT, and a machine at home.
fn sites() -> World {
    let hidden = json!({ "mesh.dev/private-network": "true" });
    let world = node(World::default(), "cloud", "203.0.113.1", json!({}), true);
    let world = node(world, "home", "10.42.1.1", hidden.clone(), true).lan_address("home", "192.168.1.2");
    let world = node(world, "mapped", "10.42.2.1", hidden, true).lan_address("mapped", "172.31.0.2");

    let mut mapped = Value::clone(&world.object(&NODE, "", "mapped"));
    mapped["status"]["addresses"][1] = json!({ "type": "ExternalIP", "address": "203.0.113.2" });
    world.with(&NODE, "", "mapped", mapped)
}

#[test]
fn tenant_gets_ingress_ports_only_from_a_pool() {
    for port in ["80", "443", "443/UDP"] {
        check(tenant(nodes(), "a", port, &json!({})), &["a IngressPortReserved"]);
        check(tenant(nodes(), "a", port, &json!({ "loadBalancerIP": "10.0.0.1" })), &["a IngressPortReserved"]);
        check(tenant(pool(), "a", port, &json!({})), &["a 10.0.0.240"]);
    }
    check(tenant(nodes(), "a", "8080", &json!({})), &["a 10.0.0.1,10.0.0.2"]);
}

#[test]
fn ingress_controller_displaces_a_tenant_that_was_first() {
    let request = json!({ "loadBalancerIP": "10.0.0.240" });
    let mut world = tenant(pool(), "a", "80", &request);
    settle(&mut world);
    check(with(world, "b", "80", &request, json!({})), &["a AddressInUse", "b 10.0.0.240"]);

    let istio = json!({ "ports": [{ "port": 80, "protocol": "TCP" }, { "port": 15021, "protocol": "TCP" }] });
    let mut world = tenant(nodes(), "a", "15021", &json!({}));
    settle(&mut world);
    check(with(world, "b", "80", &istio, json!({})), &["a NodePortInUse", "b 10.0.0.1,10.0.0.2"]);
}

#[test]
fn changing_the_requested_address_displaces_no_service() {
    let mut world = tenant(tenant(pool(), "a", "80", &json!({})), "b", "80", &json!({}));
    settle(&mut world);

    let mut edited = Value::clone(&world.object(&SERVICE, "n", "a"));
    edited["spec"]["loadBalancerIP"] = "10.0.0.241".into();
    check(world.with(&SERVICE, "n", "a", edited), &["a AddressInUse", "b 10.0.0.241"]);
}

#[test]
fn copied_sharing_key_gives_no_ingress_port_of_another_namespace() {
    let owner = with(pool(), "a", "443", &json!({}), json!({ "metallb.io/allow-shared-ip": "x" }));
    let owner = owner.object(&SERVICE, "n", "a");

    for (port, expected) in [("80", "b 10.0.0.241"), ("53", "b 10.0.0.240")] {
        let mut world = pool().with(&SERVICE, "ingress", "a", Value::clone(&owner));
        settle(&mut world);
        check(tenant(world, "b", port, &json!({})), &["a 10.0.0.240", expected]);
    }
}

#[test]
fn private_service_gets_neither_public_nor_mapped_addresses() {
    let database = || service(sites(), "a", "5432");
    check(database(), &["a 203.0.113.1,203.0.113.2"]);
    check(labelled(database(), "a", "true"), &["a 203.0.113.1,203.0.113.2"]);
    check(labelled(database(), "a", "false"), &["a 192.168.1.2"]);
    check(labelled(database(), "a", "false").without(&NODE, "", "home"), &["a NoPrivateAddress"]);

    let events = labelled(database(), "a", "false").planned(&CONTROLLER, &Key::new("n", "a"));
    assert!(matches!(&events[..], [event] if event.contains("-n n a mesh.dev/public=true")), "{events:?}");
}

#[test]
fn public_and_private_services_compete_for_lan_ports() {
    let both = || service(service(sites(), "a", "5432"), "b", "5432");
    check(labelled(both(), "a", "false"), &["a 192.168.1.2", "b NodePortInUse"]);
    check(labelled(both(), "b", "false"), &["a 203.0.113.1,203.0.113.2", "b NodePortInUse"]);
}
