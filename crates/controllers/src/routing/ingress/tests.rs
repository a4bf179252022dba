//! Tests the status and events of Ingresses on the nodes' addresses.

use api_json::json;
use ingress_core::{Name, gateway, ingress};

use super::*;
use crate::world::World;

fn node(ready: &str, addresses: Value) -> Value {
    json!({ "status": { "conditions": [{ "type": "Ready", "status": ready }], "addresses": addresses } })
}

fn world(annotations: Value, class: &str) -> World {
    world_with(annotations, class, gateway::GatewayEvaluator::default())
}

/// The Ingress was last read with the class `mesh`.
fn world_with(annotations: Value, class: &str, mut evaluator: gateway::GatewayEvaluator) -> World {
    let read = json!({ "metadata": { "annotations": annotations }, "spec": { "ingressClassName": "mesh" } });
    evaluator.findings.ingresses.insert(Name::new("d", "web"), ingress::read(&read).report);
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let internal = |ip: &str| json!([{ "type": "Hostname", "address": "n" }, { "type": "InternalIP", "address": ip }]);
    let both =
        json!([{ "type": "InternalIP", "address": "10.0.0.2" }, { "type": "ExternalIP", "address": "192.0.2.2" }]);
    World::default()
        .with_evaluator(evaluator)
        .with(&INGRESS_CLASS, "", "mesh", json!({ "spec": { "controller": ingress::CONTROLLER } }))
        .with(&NODE, "", "a", node("True", internal("10.0.0.1")))
        .with(&NODE, "", "b", node("True", both))
        .with(&NODE, "", "c", node("Unknown", internal("10.0.0.3")))
        .with(
            &INGRESS,
            "d",
            "web",
            json!({
                "metadata": { "annotations": annotations },
                "spec": { "ingressClassName": class, "defaultBackend": backend },
            }),
        )
}

#[test]
fn publishes_every_serving_node() {
    let written =
        r#"patch ingresses d/web {"status":{"loadBalancer":{"ingress":[{"ip":"10.0.0.1"},{"ip":"192.0.2.2"}]}}}"#;
    for key in [Key::new("d", "web"), ALL] {
        assert_eq!(world(json!({}), "mesh").planned(&CONTROLLER, &key), [written]);
        assert_eq!(world(json!({}), "nginx").planned(&CONTROLLER, &key), [""; 0]);
    }
}

#[test]
fn reports_ports_taken_by_services() {
    let points = json!([{ "ip": "10.0.0.1", "ipMode": "VIP" }]);
    let service = |ports: Value| json!({ "spec": { "type": "LoadBalancer", "ports": ports }, "status": { "loadBalancer": { "ingress": points } } });
    let one = service(json!([{ "port": 80, "protocol": "TCP" }, { "port": 443, "protocol": "UDP" }]));
    let woken = World::keys(&CONTROLLER, &SERVICE, "a", "nginx", None, Some(one.clone()));
    assert_eq!(woken, [ALL]);
    let warning = world(json!({}), "mesh").with(&SERVICE, "a", "nginx", one).planned(&CONTROLLER, &ALL);
    let ports = r#"[{"port":80,"protocol":"TCP","error":"mesh.dev/PortOfService"},{"port":443,"protocol":"TCP"}]"#;
    let ports: Value = serde_json::from_str(ports).unwrap();
    let points = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": "10.0.0.1", "ports": ports }, { "ip": "192.0.2.2" }] } } });
    assert_eq!(warning[0], format!("patch ingresses d/web {points}"));
    assert!(
        warning[1].starts_with("event PortTaken: port 80 of 10.0.0.1 is used by Service a/nginx: set pools"),
        "{warning:?}"
    );
    let both = service(json!([{ "port": 80 }, { "port": 443 }]));
    let warning = world(json!({}), "mesh").with(&SERVICE, "a", "nginx", both).planned(&CONTROLLER, &ALL);
    assert!(warning[0].ends_with(r#"{"ingress":[{"ip":"192.0.2.2"}]}}}"#), "{warning:?}");
}

#[test]
fn warns_about_unsupported_parts() {
    let key = Key::new("d", "web");
    let guarded = world(json!({ "nginx.ingress.kubernetes.io/auth-url": "a" }), "mesh");
    let [warning] = &guarded.planned(&CONTROLLER, &key)[..] else { panic!("expected one action") };
    assert!(
        warning.starts_with("event Refused: not served: annotation nginx.ingress.kubernetes.io/auth-url"),
        "{warning}"
    );
    assert_eq!(guarded.planned(&CONTROLLER, &ALL), [""; 0]);
    let odd = world(json!({ "nginx.ingress.kubernetes.io/mirror-host": "a" }), "mesh");
    let all = odd.planned(&CONTROLLER, &key);
    assert_eq!(
        all[1],
        "event AnnotationsIgnored: annotation nginx.ingress.kubernetes.io/mirror-host is ignored: not supported (use an \
         HTTPRoute with a RequestMirror filter)"
    );
}

#[test]
fn excluded_workers_are_not_advertised_and_denied_hosts_are_reported() {
    let mut evaluator = gateway::GatewayEvaluator::default();
    evaluator.findings.excluded_nodes.insert("a".into());
    let rejection =
        ingress_core::registry::Rejection { hosts: [("a.test".into(), "other".into())].into(), over_budget: false };
    evaluator
        .findings
        .rejections
        .insert(gateway::Key { plural: INGRESS.plural(), name: Name::new("d", "web") }, rejection);
    let warning = world_with(json!({}), "mesh", evaluator).planned(&CONTROLLER, &Key::new("d", "web"));
    assert!(warning[0].ends_with(r#"{"ingress":[{"ip":"192.0.2.2"}]}}}"#), "{warning:?}");
    assert!(warning[1].starts_with("event HostnameConflict: host a.test is not served: it belongs to namespace other"));
}

#[test]
fn only_address_changes_of_nodes_enqueue() {
    let keys = |old: &str, new: &str| {
        let node = |ready| Some(node(ready, json!([{ "type": "InternalIP", "address": "10.0.0.1" }])));
        World::keys(&CONTROLLER, &NODE, "", "a", node(old), node(new))
    };
    assert_eq!((keys("True", "True"), keys("True", "Unknown")), (vec![], vec![ALL]));
}
