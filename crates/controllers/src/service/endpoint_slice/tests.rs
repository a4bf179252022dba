//! Tests of the EndpointSlice controller.

use api::kinds::endpoint_slice::{ENDPOINT_SLICE, MANAGED_BY, SERVICE_NAME};
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::service::SERVICE;
use api::meta;
use api_json::{Value, json};

use super::{CONTROLLER, MANAGER};
use crate::world::World;
use crate::{Action, Key, View};

fn service(spec: Value) -> Value {
    let mut object = json!({ "spec": {
        "type": "ClusterIP", "selector": { "app": "a" }, "ipFamilies": ["IPv4"],
        "ports": [{ "name": "http", "port": 80, "targetPort": "web", "protocol": "TCP" }],
    } });
    for (field, value) in spec.as_object().expect("fields") {
        object["spec"][field] = value.clone();
    }
    object
}

fn pod(ip: &str, ready: bool) -> Value {
    json!({
        "metadata": { "labels": { "app": "a" } },
        "spec": { "nodeName": "n", "containers": [{ "ports": [{ "name": "web", "containerPort": 8080 }] }] },
        "status": { "phase": "Running", "podIPs": [{ "ip": ip }],
            "conditions": [{ "type": "Ready", "status": if ready { "True" } else { "False" } }] },
    })
}

fn key() -> Key {
    Key::new("d", "s")
}

fn world(spec: Value) -> World {
    let node = json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": "z" } } });
    World::default().with(&SERVICE, "d", "s", service(spec)).with(&NODE, "", "n", node)
}

/// Applies one plan, giving each created slice a unique name.
fn applied(mut world: World) -> World {
    for (index, action) in world.plan(&CONTROLLER, &key()).actions.into_iter().enumerate() {
        world = match action {
            Action::Create { kind, namespace, object } => world.with(&kind, &namespace, &format!("s-{index}"), object),
            Action::Update { kind, object, .. } => {
                let namespace = meta::namespace(&object).to_owned();
                let name = meta::name(&object).to_owned();
                world.with(&kind, &namespace, &name, object)
            }
            Action::Delete { target, .. } => world.without(&target.kind, &target.namespace, &target.name),
            _ => world,
        };
    }
    assert_eq!(world.planned(&CONTROLLER, &key()), [""; 0], "a second run has nothing to do");
    world
}

fn created(world: &World) -> Value {
    match world.plan(&CONTROLLER, &key()).actions.pop() {
        Some(Action::Create { object, .. }) => object,
        other => panic!("not a create: {other:?}"),
    }
}

#[test]
fn ready_pod_becomes_endpoint() {
    let world = world(json!({})).with(&POD, "d", "p", pod("10.1.0.1", true));
    let slice = created(&world);
    assert_eq!(slice["addressType"], "IPv4");
    assert_eq!(slice["ports"], json!([{ "name": "http", "port": 8080, "protocol": "TCP" }]));
    assert_eq!(
        slice["endpoints"],
        json!([{
            "addresses": ["10.1.0.1"], "conditions": { "ready": true, "serving": true, "terminating": false },
            "nodeName": "n", "zone": "z", "targetRef": { "kind": "Pod", "name": "p", "namespace": "d", "uid": "u-p" },
        }])
    );
    assert_eq!(slice["metadata"]["labels"], json!({ SERVICE_NAME: "s", MANAGED_BY: MANAGER }));
    assert_eq!(slice["metadata"]["ownerReferences"][0]["uid"], "u-s");
    applied(world);
}

#[test]
fn conditions_follow_readiness_and_deletion() {
    let check = |spec: Value, pod: Value, expect: [bool; 3]| {
        let slice = created(&world(spec).with(&POD, "d", "p", pod));
        let conditions = &slice["endpoints"][0]["conditions"];
        assert_eq!(json!([conditions["ready"], conditions["serving"], conditions["terminating"]]), json!(expect));
    };
    let mut dying = pod("10.1.0.1", true);
    dying["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    check(json!({}), pod("10.1.0.1", false), [false, false, false]);
    check(json!({}), dying.clone(), [false, true, true]);
    check(json!({ "publishNotReadyAddresses": true }), pod("10.1.0.1", false), [true, false, false]);
    check(json!({ "publishNotReadyAddresses": true }), dying, [true, true, true]);
}

#[test]
fn service_without_endpoints_has_empty_slice() {
    let world = applied(world(json!({ "clusterIPs": ["None"] })));
    let slice = world.object(&ENDPOINT_SLICE, "d", "s-0");
    assert_eq!((&slice["endpoints"], &slice["ports"]), (&json!([]), &Value::Null));
    assert_eq!(slice["metadata"]["labels"]["service.kubernetes.io/headless"], "");
    let mut ended = pod("10.1.0.1", true);
    ended["status"]["phase"] = json!("Succeeded");
    let world = applied(world.with(&POD, "d", "p", ended));
    let world = applied(world.with(&POD, "d", "q", pod("10.1.0.2", true)));
    assert_eq!(world.object(&ENDPOINT_SLICE, "d", "s-0")["endpoints"].as_array().map(Vec::len), Some(1), "reused");
}

#[test]
fn fills_slices_without_moving_endpoints() {
    let name = |index: usize| format!("p{index:03}");
    let ip = |index: usize| format!("10.1.{}.{}", index / 200, index % 200 + 1);
    let world =
        (0..250).fold(world(json!({})), |world, index| world.with(&POD, "d", &name(index), pod(&ip(index), true)));
    let world = applied(world);
    let counts = |world: &World| {
        ["s-0", "s-1", "s-2"]
            .map(|slice| world.object(&ENDPOINT_SLICE, "d", slice)["endpoints"].as_array().map_or(0, Vec::len))
    };
    assert_eq!(counts(&world), [100, 100, 50]);
    let world = world.without(&POD, "d", &name(7)).with(&POD, "d", &name(120), pod(&ip(120), false));
    assert_eq!(world.planned(&CONTROLLER, &key()), ["update endpointslices d/s-0", "update endpointslices d/s-1"]);
    let world = applied(world);
    assert_eq!(counts(&world), [99, 100, 50]);
    let world = world.with(&POD, "d", "q", pod("10.1.9.9", true));
    assert_eq!(
        world.planned(&CONTROLLER, &key()),
        ["update endpointslices d/s-0"],
        "goes into the fullest slice with capacity"
    );
}

#[test]
fn different_target_ports_get_separate_slices() {
    let mut other = pod("10.1.0.2", true);
    other["spec"]["containers"][0]["ports"][0]["containerPort"] = json!(9090);
    let world = world(json!({})).with(&POD, "d", "p", pod("10.1.0.1", true)).with(&POD, "d", "q", other);
    assert_eq!(world.plan(&CONTROLLER, &key()).actions.len(), 2);
    applied(world);
}

#[test]
fn deletes_slice_with_its_last_pod() {
    let ports = json!([
        { "name": "one", "port": 80, "targetPort": "first", "protocol": "TCP" },
        { "name": "other", "port": 81, "targetPort": "second", "protocol": "TCP" },
    ]);
    let pod = |port: &str, ip: &str| {
        let mut pod = pod(ip, true);
        pod["spec"]["containers"][0]["ports"][0]["name"] = port.into();
        pod
    };
    let both = world(json!({ "ports": ports })).with(&POD, "d", "pod-1", pod("first", "10.1.0.1")).with(
        &POD,
        "d",
        "pod-2",
        pod("second", "10.1.0.2"),
    );
    let left = applied(applied(both).without(&POD, "d", "pod-1"));
    let slices: Vec<_> = left.list(&ENDPOINT_SLICE, "d").collect();
    assert_eq!(slices.len(), 1, "{slices:?}");
    assert_eq!(slices[0]["endpoints"][0]["targetRef"]["name"], "pod-2");
    let none = applied(left.without(&POD, "d", "pod-2"));
    assert_eq!(
        none.list(&ENDPOINT_SLICE, "d").map(|slice| slice["endpoints"].clone()).collect::<Vec<_>>(),
        [json!([])]
    );
}

#[test]
fn creates_slices_per_ip_family() {
    let both = world(json!({ "ipFamilies": ["IPv4", "IPv6"] })).with(&POD, "d", "p", pod("10.1.0.1", true));
    assert_eq!(both.plan(&CONTROLLER, &key()).actions.len(), 2);
    for spec in [json!({ "selector": null }), json!({ "type": "ExternalName" })] {
        assert_eq!(world(spec).planned(&CONTROLLER, &key()), [""; 0]);
    }
}

#[test]
fn only_relevant_pod_changes_enqueue_services() {
    let world = world(json!({})).with(&SERVICE, "d", "t", service(json!({ "selector": { "app": "b" } })));
    let woken = |old: Option<Value>, new: Option<Value>| world.enqueued(&CONTROLLER, &POD, "d", "p", old, new);
    assert_eq!(woken(None, Some(pod("10.1.0.1", true))), [key()]);
    assert_eq!(woken(Some(pod("10.1.0.1", true)), None), [key()]);
    let mut noted = pod("10.1.0.1", true);
    noted["metadata"]["annotations"] = json!({ "a": "b" });
    assert_eq!(woken(Some(pod("10.1.0.1", true)), Some(noted)), []);
    let mut moved = pod("10.1.0.1", true);
    moved["metadata"]["labels"]["app"] = json!("b");
    assert_eq!(woken(Some(pod("10.1.0.1", true)), Some(moved)), [key(), Key::new("d", "t")]);
}

#[test]
fn sets_hints_for_traffic_distribution() {
    let hints = |desired: Value, ready: bool| {
        let world =
            applied(world(json!({ "trafficDistribution": desired })).with(&POD, "d", "p", pod("10.0.0.1", ready)));
        let slice = world.list(&ENDPOINT_SLICE, "d").next().unwrap();
        slice["endpoints"][0]["hints"].clone()
    };
    let zone = json!([{ "name": "z" }]);
    assert_eq!(hints(Value::Null, true), Value::Null);
    assert_eq!(hints("PreferClose".into(), true), json!({ "forZones": zone }));
    assert_eq!(hints("PreferClose".into(), false), Value::Null);
    assert_eq!(hints("PreferSameNode".into(), true), json!({ "forZones": zone, "forNodes": [{ "name": "n" }] }));
}

#[test]
fn terminating_service_gets_no_new_slice() {
    let mut terminating = service(json!({}));
    terminating["metadata"] = json!({ "deletionTimestamp": "1970-01-01T00:00:00Z" });
    let world = world(json!({})).with(&POD, "d", "p", pod("10.0.0.1", true));
    assert_eq!(world.plan(&CONTROLLER, &key()).actions.len(), 1);

    assert!(world.with(&SERVICE, "d", "s", terminating).plan(&CONTROLLER, &key()).actions.is_empty());
}

#[test]
fn adopts_a_restored_slice_unless_the_service_is_being_deleted() {
    let original = applied(world(json!({})).with(&POD, "d", "p", pod("10.1.0.1", true)));
    let owned = original.object(&ENDPOINT_SLICE, "d", "s-0");
    let former = json!([{ "apiVersion": "v1", "kind": "Service", "name": "s", "uid": "former", "controller": true }]);

    let mut world = original;
    for owners in [None, Some(former)] {
        world.change(&ENDPOINT_SLICE, "d", "s-0", |slice| meta::set(slice, "ownerReferences", owners));
        world = applied(world);
        assert_eq!(world.object(&ENDPOINT_SLICE, "d", "s-0"), owned);
    }

    world
        .change(&SERVICE, "d", "s", |service| service["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into());
    world.change(&ENDPOINT_SLICE, "d", "s-0", |slice| meta::set(slice, "ownerReferences", None));
    assert_eq!(world.planned(&CONTROLLER, &key()), [""; 0]);
}
