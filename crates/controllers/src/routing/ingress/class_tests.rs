//! Tests classes with their own address, and the handover to Traefik and back.

use api_json::json;
use ingress_core::classes::DEDICATED_CONTROLLER;
use ingress_core::gateway::GatewayEvaluator;
use ingress_core::{Name, ingress};

use super::*;
use crate::world::World;

const NODE_ADDRESS: &str = "10.0.0.1";
const POOL_ADDRESS: &str = "10.0.0.240";
const EPOCH: &str = "1970-01-01T00:00:00Z";

fn class(controller: &str) -> Value {
    json!({ "metadata": { "creationTimestamp": EPOCH }, "spec": { "controller": controller } })
}

fn balancer(address: &str) -> Value {
    let ports = json!([{ "port": 80, "protocol": "TCP" }, { "port": 443, "protocol": "TCP" }]);
    json!({
        "spec": { "type": "LoadBalancer", "ports": ports },
        "status": { "loadBalancer": { "ingress": [{ "ip": address }] } },
    })
}

/// Returns a cluster with one node and one Ingress.
fn cluster(class_name: &str, annotations: Value) -> World {
    let object = json!({
        "metadata": { "creationTimestamp": EPOCH, "annotations": annotations },
        "spec": { "ingressClassName": class_name },
    });
    let status = json!({
        "conditions": [{ "type": "Ready", "status": "True" }],
        "addresses": [{ "type": "InternalIP", "address": NODE_ADDRESS }],
    });

    let mut evaluator = GatewayEvaluator::default();
    evaluator.findings.ingresses.insert(Name::new("d", "web"), ingress::read(&object).report);

    World::default()
        .with_evaluator(evaluator)
        .with(&NODE, "", "a", json!({ "status": status }))
        .with(&INGRESS_CLASS, "", "mesh", class(ingress::CONTROLLER))
        .with(&INGRESS, "d", "web", object)
}

fn with_traefik(world: World, address: &str, policy: &str) -> World {
    let mut service = balancer(address);
    service["metadata"]["labels"][TRAEFIK_LABEL.0] = TRAEFIK_LABEL.1.into();
    service["spec"]["externalTrafficPolicy"] = policy.into();

    let world = world.with(&SERVICE, "traefik", "traefik", service);
    world.with(&INGRESS_CLASS, "", "traefik", class("traefik.io/ingress-controller"))
}

#[track_caller]
fn assert_plan(world: &World, expected: &str, unwanted: &str) {
    let plan = world.planned(&CONTROLLER, &ALL).join("\n");
    assert!(plan.contains(expected) && !plan.contains(unwanted), "{plan}");
}

#[test]
fn a_dedicated_class_never_gets_the_addresses_of_all_nodes() {
    const SERVICE_NAME: &str = "ingress-lan-u-lan";

    let world = cluster("lan", json!({})).with(&INGRESS_CLASS, "", "lan", class(DEDICATED_CONTROLLER));
    assert_plan(&world, "event AddressPending", "create services");

    let pool = json!({ "data": { "pools": POOL_ADDRESS } });
    let world = world.with(&CONFIG_MAP, NAMESPACE, load_balancer::settings::NAME, pool);
    assert_plan(&world, "create services kube-system/ingress-lan-u-lan", "ingresses");

    let world = world.with(&SERVICE, NAMESPACE, SERVICE_NAME, balancer(POOL_ADDRESS));
    assert_plan(&world, r#"{"ingress":[{"ip":"10.0.0.240"}]}"#, "event");

    // The load balancer falls back to the nodes' addresses when the pool is removed.
    let world = world.without(&CONFIG_MAP, NAMESPACE, load_balancer::settings::NAME);
    let world = world.with(&SERVICE, NAMESPACE, SERVICE_NAME, balancer(NODE_ADDRESS));
    assert_plan(&world, "event AddressPending", NODE_ADDRESS);
}

#[test]
fn an_ingress_without_a_controller_is_reported() {
    assert_plan(&cluster("lan", json!({})), "event NoController", "adopt-classes");
}

#[test]
fn ports_are_shared_unless_traefik_needs_client_addresses() {
    let world = |policy| with_traefik(cluster("mesh", json!({})), NODE_ADDRESS, policy);

    assert_plan(&world("Cluster"), r#"{"ingress":[{"ip":"10.0.0.1"}]}"#, "event");
    assert_plan(&world("Local"), "event PortTaken", "patch");
}

#[test]
fn a_protected_ingress_is_retained_unless_that_would_publish_it() {
    const RETAINED: &str = r#""ingressClassName":"mesh""#;
    let password = json!({ "nginx.ingress.kubernetes.io/auth-type": "basic" });
    let world = |address| with_traefik(cluster("traefik", password.clone()), address, "Cluster");

    assert_plan(&world(POOL_ADDRESS).at(1), RETAINED, "ProtectionIgnored");
    assert_plan(&world(NODE_ADDRESS).at(3600), RETAINED, "ProtectionIgnored");
    assert_plan(&world(POOL_ADDRESS).at(3600), "event ProtectionIgnored", RETAINED);
}

#[test]
fn the_class_is_restored_when_traefik_or_the_reason_is_gone() {
    const RESTORED: &str = r#""ingressClassName":"traefik""#;
    let retained = |ranges: &str| {
        let annotations = json!({ "mesh.dev/original-class": "traefik", "nginx.ingress.kubernetes.io/allowlist-source-range": ranges });
        cluster("mesh", annotations)
    };

    assert_plan(&with_traefik(retained("10.0.0.0/8"), POOL_ADDRESS, "Cluster").at(3600), NODE_ADDRESS, RESTORED);
    assert_plan(&with_traefik(retained(""), POOL_ADDRESS, "Cluster"), RESTORED, "ProtectionIgnored");
    assert_plan(&retained("10.0.0.0/8"), RESTORED, "ProtectionIgnored");
}
