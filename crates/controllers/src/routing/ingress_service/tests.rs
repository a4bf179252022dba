//! Tests when the Service exists, where it leads, and how it yields.

use ingress_core::Name;
use ingress_core::gateway::GatewayEvaluator;

use super::*;
use crate::world::World;

fn node(ready: &str, range: &str) -> Value {
    json!({ "spec": { "podCIDRs": [range] }, "status": { "conditions": [{ "type": "Ready", "status": ready }] } })
}

fn with_routes() -> World {
    let mut evaluator = GatewayEvaluator::default();
    evaluator.findings.ingresses.insert(Name::new("d", "web"), ingress_core::ingress::Report::default());
    evaluator.findings.excluded_nodes.insert("worker".into());

    World::default()
        .with_evaluator(evaluator)
        .with(&NAMESPACE, "", SYSTEM, json!({}))
        .with(&NODE, "", "a", node("True", "10.42.0.0/24"))
        .with(&NODE, "", "down", node("Unknown", "10.42.1.0/24"))
        .with(&NODE, "", "worker", node("True", "10.42.2.0/24"))
}

fn marked() -> World {
    with_routes().with(&NAMESPACE, "", SYSTEM, json!({ "metadata": { "annotations": { LABEL: "created" } } }))
}

fn service(spec: Value) -> Value {
    json!({ "metadata": { "labels": { LABEL: "" } }, "spec": spec })
}

fn planned(world: &World) -> Vec<String> {
    world.planned(&CONTROLLER, &Key::default())
}

#[test]
fn is_created_once_with_the_first_route() {
    let mark = r#"patch namespaces kube-system {"metadata":{"annotations":{"mesh.dev/ingress-service":"created"}}}"#;

    assert_eq!(planned(&with_routes().with_evaluator(GatewayEvaluator::default())), [""; 0]);
    assert_eq!(planned(&with_routes()), ["create services kube-system/mesh-ingress", mark]);
    assert_eq!(planned(&with_routes().with(&SERVICE, SYSTEM, NAME, json!({}))), [mark]);
    assert_eq!(planned(&marked()), [""; 0]);
}

#[test]
fn leads_to_the_overlay_addresses_of_serving_nodes() {
    let world = marked().with(&SERVICE, SYSTEM, NAME, service(json!({ "clusterIP": "10.43.0.7" })));
    let Some(Action::Create { object, .. }) = world.plan(&CONTROLLER, &Key::default()).actions.pop() else {
        panic!("expected a create")
    };

    let addresses: Vec<&Value> = object["endpoints"].as_array().unwrap().iter().map(|one| &one["addresses"]).collect();
    assert_eq!(addresses, [&json!(["10.42.0.1"])]);
    assert_eq!(planned(&world.with(&ENDPOINT_SLICE, SYSTEM, NAME, object)), [""; 0]);
}

#[test]
fn yields_to_a_service_or_slice_of_the_user() {
    let slice = |manager: &str| json!({ "metadata": { "labels": { MANAGED_BY: manager } } });

    for users in [json!({}), service(json!({ "selector": { "app": "a" } })), service(json!({ "type": "ExternalName" }))]
    {
        let world = marked().with(&SERVICE, SYSTEM, NAME, users).with(&ENDPOINT_SLICE, SYSTEM, NAME, slice(MANAGER));
        assert_eq!(planned(&world), ["delete endpointslices kube-system/mesh-ingress "]);
    }

    let world = marked().with(&SERVICE, SYSTEM, NAME, service(json!({})));
    assert_eq!(planned(&world.with(&ENDPOINT_SLICE, SYSTEM, NAME, slice("user"))), [""; 0]);
}
