//! Tests of the handover to MetalLB.

use super::*;
use crate::load_balancer::metallb::WEBHOOKS;

const IMAGE: &str = "quay.io/metallb/controller:v1";

const KEPT: [&str; 3] = ["a-old 10.0.0.240", "b-ours 10.0.0.241", "c-new 10.0.0.242"];
const HANDED_OVER: [&str; 3] = ["a-old 10.0.0.240", "b-ours 10.0.0.241", "c-new "];

/// Returns a Service that has an address, a new one with Mesh's class, and a new one without a class.
fn services() -> World {
    let mut world = service(pool(), "a-old", "80");
    assert_eq!(settle(&mut world), ["a-old 10.0.0.240"]);

    let world = with(world, "b-ours", "80", &json!({ "loadBalancerClass": CLASS }), json!({}));
    service(world, "c-new", "80")
}

fn webhooks(world: World) -> World {
    let webhook = json!({ "clientConfig": { "service": { "namespace": "lb" } } });
    world.with(&VALIDATING, "", WEBHOOKS, json!({ "webhooks": [webhook] }))
}

fn deployment(replicas: u8, image: &str, args: &[&str]) -> Value {
    let pod = json!({ "spec": { "containers": [{ "image": image, "args": args }] } });
    json!({ "spec": { "replicas": replicas, "template": pod } })
}

#[test]
fn leaves_classless_services_to_a_metallb_that_has_no_class() {
    for (namespace, controller, expected) in [
        ("lb", deployment(1, IMAGE, &["--port=7472"]), HANDED_OVER),
        ("lb", deployment(1, "mirror/metallb-controller", &["--lb-class="]), HANDED_OVER),
        ("lb", deployment(1, IMAGE, &["--lb-class=metallb"]), KEPT),
        ("lb", deployment(1, IMAGE, &["-lb-class", "metallb"]), KEPT),
        ("lb", deployment(0, IMAGE, &[]), KEPT),
        ("lb", deployment(1, "other/controller", &[]), KEPT),
        ("tenant", deployment(1, IMAGE, &[]), KEPT),
    ] {
        let mut world = webhooks(services()).with(&DEPLOYMENT, namespace, "controller", controller.clone());

        assert_eq!(settle(&mut world), expected, "{namespace} {controller}");
    }
}

#[test]
fn a_deployment_alone_takes_nothing_over() {
    let mut world = services().with(&DEPLOYMENT, "lb", "controller", deployment(1, IMAGE, &[]));

    assert_eq!(settle(&mut world), KEPT);
}

#[test]
fn the_setting_overrides_metallb() {
    let world = webhooks(services()).with(&DEPLOYMENT, "lb", "controller", deployment(1, IMAGE, &[]));
    let mut world = pools(world, json!({ "pools": POOL, "enabled": "true" }));

    assert_eq!(settle(&mut world), KEPT);
}
