//! Tests which pods leave the unreachable node `a` when `b` is the only other node.

use api::kinds::node::NODE;
use api_json::json;

use super::super::CONTROLLER;
use super::*;
use crate::Key;
use crate::world::World;

const HOST: &str = "kubernetes.io/hostname";

fn node(name: &str, spec: Value) -> Value {
    let status = json!({ "allocatable": { "cpu": "2", "pods": "10" } });
    json!({ "metadata": { "labels": { (HOST): name, "zone": "1", "disk": name } }, "spec": spec, "status": status })
}

fn unreachable_taints() -> Vec<Value> {
    vec![
        json!({ "key": UNREACHABLE, "effect": "NoSchedule" }),
        json!({ "key": UNREACHABLE, "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:00Z" }),
    ]
}

fn world() -> World {
    World::default()
        .with(&NODE, "", "a", node("a", json!({ "taints": unreachable_taints() })))
        .with(&NODE, "", "b", node("b", json!({})))
        .at(10)
}

fn pod(node: &str, mut spec: Value) -> Value {
    spec["nodeName"] = node.into();
    spec["tolerations"] =
        json!([{ "key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 10 }]);

    let owner = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u-r", "controller": true });
    json!({ "metadata": { "labels": { "app": "x" }, "ownerReferences": [owner] }, "spec": spec })
}

fn whole_node(priority: i32) -> Value {
    json!({ "priority": priority, "containers": [{ "name": "c", "resources": { "requests": { "cpu": "2" } } }] })
}

fn apart(key: &str) -> Value {
    let term = json!({ "labelSelector": { "matchLabels": { "app": "x" } }, "topologyKey": key });
    json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
}

fn evicted(world: &World) -> Vec<String> {
    let actions = world.planned(&CONTROLLER, &Key::new("", "a"));
    let names = actions.iter().filter_map(|action| action.split_once("Marking for deletion Pod n/"));
    names.map(|(_, name)| name.to_owned()).collect()
}

#[test]
fn pod_is_evicted_early_only_if_it_fits_elsewhere() {
    let host_port = json!({ "containers": [{ "name": "c", "ports": [{ "containerPort": 1, "hostPort": 1 }] }] });
    let device = json!({ "containers": [{ "name": "c", "resources": { "requests": { "example.com/usb": "1" } } }] });

    let cases = [
        ("no constraint", json!({}), None, true),
        ("a label that the other node has", json!({ "nodeSelector": { "zone": "1" } }), None, true),
        ("a label of its own node", json!({ "nodeSelector": { "disk": "a" } }), None, false),
        ("a device", device, None, false),
        ("a host port in use", host_port.clone(), Some(host_port), false),
        ("a full node", whole_node(0), Some(whole_node(0)), false),
        ("a pod to preempt", whole_node(1), Some(whole_node(0)), true),
        ("anti-affinity and a free node", apart(HOST), None, true),
        ("anti-affinity and a replica", apart(HOST), Some(apart(HOST)), false),
        ("anti-affinity to the pod itself, which keeps terminating", apart("zone"), None, false),
    ];

    for (case, spec, neighbour, is_evicted) in cases {
        let mut world = world().with(&POD, "n", "p", pod("a", spec));
        if let Some(neighbour) = neighbour {
            world = world.with(&POD, "n", "other", pod("b", neighbour));
        }

        assert_eq!(evicted(&world).len(), usize::from(is_evicted), "{case}");
    }
}

#[test]
fn replacements_share_the_room_by_priority() {
    let both = world().with(&POD, "n", "p", pod("a", whole_node(0))).with(&POD, "n", "q", pod("a", whole_node(1)));
    assert_eq!(evicted(&both), ["q"]);

    let mut deleted = pod("a", whole_node(1));
    let mark = json!({ "type": "DisruptionTarget", "status": "True", "lastTransitionTime": "1970-01-01T00:00:10Z" });
    deleted["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:40Z".into();
    deleted["status"] = json!({ "conditions": [mark] });

    let replacing = both.with(&POD, "n", "q", deleted);
    assert!(evicted(&replacing).is_empty());
    assert_eq!(evicted(&replacing.at(20)), ["p"], "no replacement has taken the room");
}

#[test]
fn pod_without_a_place_waits_for_the_ordinary_toleration() {
    let cordoned =
        |pod| world().with(&NODE, "", "b", node("b", json!({ "unschedulable": true }))).with(&POD, "n", "p", pod);
    let waiting = || cordoned(pod("a", json!({})));

    let key = Key::new("", "a");
    assert_eq!(waiting().plan(&CONTROLLER, &key).wake_at, Timestamp::from_second(20).ok());
    assert!(waiting().planned(&CONTROLLER, &key)[0].starts_with("event EvictionPostponed: Waiting for node a"));
    assert!(evicted(&waiting().at(299)).is_empty());
    assert_eq!(evicted(&waiting().at(300)), ["p"]);

    let mut explicit = pod("a", json!({}));
    explicit["spec"]["tolerations"][0]["tolerationSeconds"] = 5.into();
    assert_eq!(evicted(&cordoned(explicit)), ["p"]);

    let mut taints = unreachable_taints();
    taints.push(json!({ "key": "node.kubernetes.io/out-of-service", "effect": "NoExecute" }));
    assert_eq!(evicted(&waiting().with(&NODE, "", "a", node("a", json!({ "taints": taints })))), ["p"]);
}
