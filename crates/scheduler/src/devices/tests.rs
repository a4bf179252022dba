//! Table-driven tests of device allocation.

use std::sync::Arc;

use api_json::{Value, json};

use crate::tests::merge;
use crate::{ClusterSnapshot, Node, Pod, place};

/// Returns a cluster with nodes `a` and `b` (in zone `z`), and the classes `any` and `gpu`.
fn world(slices: &[Value], claims: &[Value]) -> ClusterSnapshot {
    let mut world = ClusterSnapshot::default();
    for (name, labels) in [("a", json!({})), ("b", json!({ "zone": "z" }))] {
        let allocatable = json!({ "cpu": "2", "memory": "4Gi", "pods": "10" });
        let node = json!({ "metadata": { "name": name, "labels": labels }, "status": { "allocatable": allocatable } });
        world.set_node(Node::read(&node).unwrap());
    }
    world.devices.set_class("any", Some(&json!({ "spec": {} })));
    let config = json!([{ "opaque": { "driver": "d", "parameters": {} } }]);
    let gpu = json!({ "spec": { "selectors": [rule("device.driver == 'd' && device.attributes['d'].kind == 'gpu'")], "config": config } });
    world.devices.set_class("gpu", Some(&gpu));
    for (at, slice) in slices.iter().enumerate() {
        world.devices.set_slice(&format!("s{at}"), Some(slice));
    }
    for (at, claim) in claims.iter().enumerate() {
        world.devices.set_claim(&format!("n/c{at}"), Some(claim.clone()));
    }
    world
}

fn rule(text: &str) -> Value {
    json!({ "cel": { "expression": text } })
}

/// Returns a slice of driver `d` on node `a`, with `change` merged in.
fn slice(devices: Value, change: &Value) -> Value {
    let pool = json!({ "name": "p", "generation": 1, "resourceSliceCount": 1 });
    let mut slice = json!({ "spec": { "driver": "d", "pool": pool, "nodeName": "a", "devices": devices } });
    merge(&mut slice, change);
    slice
}

/// Returns GPUs named `0`, `1`, ... with these `model` attributes.
fn gpus(models: &[&str]) -> Value {
    let gpu = |(at, model): (usize, &&str)| {
        let attributes = json!({
            "kind": { "string": "gpu" }, "model": { "string": model }, "other.io/rank": { "int": at },
            "version": { "version": format!("{at}.0.0") },
        });
        json!({ "name": at.to_string(), "attributes": attributes, "capacity": { "memory": { "value": format!("{}Gi", at + 1) } } })
    };
    models.iter().enumerate().map(gpu).collect()
}

/// Returns a claim with one request, modified by the given patch.
fn claim(request: &Value) -> Value {
    requests(json!([{ "name": "r", "exactly": exactly(request) }]), json!([]))
}

fn exactly(change: &Value) -> Value {
    let mut request = json!({ "deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1 });
    merge(&mut request, change);
    request
}

fn requests(requests: Value, constraints: Value) -> Value {
    let devices = json!({ "requests": requests, "constraints": constraints });
    json!({ "metadata": { "uid": "u", "name": "c" }, "spec": { "devices": devices } })
}

/// Returns a claim with devices from pool `p`, reserved for pod `other`.
fn given(devices: &[&str]) -> Value {
    let results: Vec<Value> =
        devices.iter().map(|device| json!({ "request": "r", "driver": "d", "pool": "p", "device": device })).collect();
    let mut claim = claim(&json!({}));
    claim["status"] =
        json!({ "allocation": { "devices": { "results": results } }, "reservedFor": [{ "uid": "other" }] });
    claim
}

fn pod(claims: usize) -> Pod {
    let claims: Vec<Value> =
        (0..claims).map(|at| json!({ "name": at.to_string(), "resourceClaimName": format!("c{at}") })).collect();
    let metadata = json!({ "namespace": "n", "name": "pod", "uid": "pod" });
    Pod::read(&json!({ "metadata": metadata, "spec": { "resourceClaims": claims } })).unwrap()
}

/// Schedules a pod with the first `claims` claims. Checks its node and devices (`a: 0 1`), or part of the failure
/// reason.
fn check(world: &ClusterSnapshot, claims: usize, expect: &str) {
    let actual = match place(&pod(claims), world) {
        Ok(placement) => {
            let results = placement.grants.iter().filter_map(|grant| grant.allocation.as_ref());
            let results = results.flat_map(|one| one["devices"]["results"].as_array().unwrap().clone());
            let devices: Vec<String> = results.map(|one| one["device"].as_str().unwrap().to_owned()).collect();
            format!("{}: {}", placement.node, devices.join(" "))
        }
        Err(why) => why.to_string(),
    };
    assert!(actual.contains(expect), "{actual} does not contain {expect}");
}

fn gets(slices: &[Value], request: &Value, expect: &str) {
    check(&world(slices, &[claim(request)]), 1, expect);
}

const NONE: &str = "cannot allocate all claims";

#[test]
fn allocates_devices_matching_selectors() {
    let slices = [slice(gpus(&["x", "y", "x"]), &json!({}))];
    let check = |text: &str, expect: &str| gets(&slices, &json!({ "selectors": [rule(text)] }), expect);
    check("true", "a: 0");
    check("device.attributes['d'].model == 'y'", "a: 1");
    check("device.attributes['other.io'].rank >= 2", "a: 2");
    check("device.capacity['d'].memory.compareTo(quantity('2Gi')) > 0", "a: 2");
    check("device.attributes['d'].version.isGreaterThan(semver('0.5.0'))", "a: 1");
    check("cel.bind(own, device.attributes['d'], own.model == 'y' && own.kind == 'gpu')", "a: 1");
    check("'rank' in device.attributes['nowhere.io'] || device.attributes['d'].model == 'y'", "a: 1");
    check("!device.allowMultipleAllocations", "a: 0");
    check("device.driver == 'other'", NONE);
    check("device.attributes['d'].missing == 1", "on device d/p/0: CEL runtime error");
    gets(&slices, &json!({ "count": 3 }), "a: 0 1 2");
    gets(&slices, &json!({ "count": 4 }), NONE);
    gets(&slices, &json!({ "allocationMode": "All" }), "a: 0 1 2");
    gets(&slices, &json!({ "deviceClassName": "missing" }), "request r: device class missing does not exist");
}

#[test]
fn selector_error_on_one_node_keeps_the_pod_pending() {
    let bare = json!([{ "name": "0", "attributes": { "kind": { "string": "gpu" } } }]);
    let on_b = json!({ "spec": { "nodeName": "b", "pool": { "name": "q" } } });
    let request = json!({ "selectors": [rule("device.attributes['d'].model == 'x'")] });
    gets(&[slice(gpus(&["x"]), &json!({})), slice(bare, &on_b)], &request, "on device d/q/0: CEL runtime error");
}

#[test]
fn costly_selectors_fail_the_attempt() {
    let slices = [slice(gpus(&["x"; 100]), &json!({}))];
    let huge = format!("[['x']]{}[0].size() > 0", ".map(a, a+a+a+a+a+a+a+a+a+a)".repeat(12));
    gets(&slices, &json!({ "selectors": [rule(&huge)] }), "CEL runtime error: operation cancelled");
    // Each evaluation is within its own limit.
    let costly = format!("['x']{}[0] != ''", ".map(a, a+a+a+a+a+a+a+a+a+a)".repeat(6));
    gets(&slices, &json!({ "selectors": [rule(&costly)] }), &super::error::AllocationError::OverBudget.to_string());
    gets(&[slice(gpus(&["x"; 2]), &json!({}))], &json!({ "selectors": [rule(&costly)] }), "a: 0");
}

#[test]
fn respects_slice_node_selection() {
    let at = |place: Value| {
        let mut slice = slice(gpus(&["x"]), &json!({}));
        slice["spec"].as_object_mut().unwrap().remove("nodeName");
        merge(&mut slice["spec"], &place);
        [slice]
    };
    let zone = json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": "zone", "operator": "In", "values": ["z"] }] }] });
    let one = json!({});
    gets(&at(json!({ "nodeName": "b" })), &one, "b: 0");
    gets(&at(json!({ "allNodes": true })), &one, ": 0");
    gets(&at(json!({ "nodeSelector": zone })), &one, "b: 0");
    let mut each = at(json!({ "perDeviceNodeSelection": true }));
    gets(&each, &one, NONE);
    each[0]["spec"]["devices"][0]["nodeName"] = "b".into();
    gets(&each, &one, "b: 0");
    let selector = |slices: &[Value]| {
        let placement = place(&pod(1), &world(slices, &[claim(&one)])).unwrap();
        placement.grants[0].allocation.as_ref().unwrap().get("nodeSelector").cloned()
    };
    assert_eq!(selector(&at(json!({ "nodeSelector": zone }))), Some(zone));
    assert_eq!(selector(&at(json!({ "allNodes": true }))), None);
    let field = "/nodeSelectorTerms/0/matchFields/0/values/0";
    assert_eq!(selector(&each).unwrap().pointer(field), Some(&json!("b")));
    let in_zone = |zone: &str| json!({ "matchExpressions": [{ "key": "zone", "operator": "In", "values": [zone] }] });
    let mut either = at(json!({ "perDeviceNodeSelection": true }));
    either[0]["spec"]["devices"][0]["nodeSelector"] = json!({ "nodeSelectorTerms": [in_zone("y"), in_zone("z")] });
    assert_eq!(selector(&either).unwrap().pointer(field), Some(&json!("b")));
}

#[test]
fn uses_only_complete_pools_of_newest_generation() {
    let of = |generation: i64, count: i64, device: &str| {
        let pool = json!({ "generation": generation, "resourceSliceCount": count });
        slice(json!([{ "name": device }]), &json!({ "spec": { "pool": pool } }))
    };
    let one = json!({ "deviceClassName": "any" });
    let all = json!({ "deviceClassName": "any", "allocationMode": "All" });

    gets(&[of(1, 1, "old"), of(2, 1, "new")], &one, "a: new");
    gets(&[of(1, 2, "x")], &one, NONE);
    gets(&[of(1, 2, "x")], &all, "asks for all devices, but resource pool d/p is currently being updated");
    gets(&[of(1, 2, "x"), of(1, 2, "y")], &all, "a: x y");
    gets(&[of(1, 2, "x"), of(1, 2, "x")], &all, "currently invalid");
    let mut world = world(&[of(1, 1, "x")], &[claim(&one)]);
    world.devices.set_slice("s0", None);
    check(&world, 1, NONE);
}

#[test]
fn allocates_device_once() {
    let slices = [slice(gpus(&["x", "y"]), &json!({}))];
    let one = || claim(&json!({}));
    check(&world(&slices, &[one(), one()]), 2, "a: 0 1");
    check(&world(&slices, &[one(), one(), one()]), 3, NONE);
    let mut world = world(&slices, &[one(), given(&["0"])]);
    check(&world, 1, "a: 1");
    // An assumed allocation counts before it is written.
    let grant = place(&pod(1), &world).unwrap().grants.remove(0);
    world.devices.assume(&grant);
    check(&world, 1, "resource claim n/c0 is in the process of being allocated");
    world.devices.set_claim("n/c2", Some(one()));
    let mut other = pod(0);
    other.device_claims = vec![crate::DeviceClaim { claim: Some("c2".into()), is_generated: false }];
    assert!(place(&other, &world).is_err());
    world.devices.forget("n/c0");
    world.devices.set_claim("n/c1", None);
    assert_eq!(place(&other, &world).unwrap().node, "a");
}

#[test]
fn allocated_claim_restricts_nodes() {
    let slices = [slice(gpus(&["x", "y"]), &json!({}))];
    let on = |node: &str, users: Value| {
        let mut claim = given(&["0"]);
        let name = json!([{ "key": "metadata.name", "operator": "In", "values": [node] }]);
        claim["status"]["allocation"]["nodeSelector"] = json!({ "nodeSelectorTerms": [{ "matchFields": name }] });
        claim["status"]["reservedFor"] = users;
        claim
    };
    check(&world(&slices, &[on("b", json!([{ "uid": "other" }]))]), 1, "b: ");
    let gone = |users: Value| place(&pod(1), &world(&slices, &[on("gone", users)])).unwrap_err();
    assert_eq!(gone(json!([{ "uid": "other" }])).to_free, None);
    let freed = gone(json!([{ "uid": "pod" }]));
    assert_eq!(freed.to_free.as_deref(), Some("n/c0"));
    assert!(
        freed
            .to_string()
            .contains("2 resourceclaim not available on the node. deallocation of ResourceClaim completed")
    );
    let many: Vec<Value> = (0..256).map(|at| json!({ "uid": at.to_string() })).collect();
    check(&world(&slices, &[on("a", many.into())]), 1, "resourceclaim in use");
    check(&world(&slices, &[]), 1, "resourceclaim \"c0\" not found");
}

#[test]
fn picks_first_satisfiable_alternative() {
    let slices = [slice(gpus(&["x", "y"]), &json!({}))];
    let request = |name: &str, count: usize| {
        let mut request = exactly(&json!({ "count": count }));
        request["name"] = name.into();
        request
    };
    let first = json!([{ "name": "r", "firstAvailable": [request("many", 3), request("two", 2), request("one", 1)] }]);
    let world = |more: &[Value]| world(&slices, &[&[requests(first.clone(), json!([]))], more].concat());
    let placement = place(&pod(1), &world(&[])).unwrap();
    let allocation = placement.grants[0].allocation.as_ref().unwrap();
    assert_eq!(allocation["devices"]["results"][1]["request"], "r/two");
    assert_eq!(
        allocation["devices"]["config"][0],
        json!({ "source": "FromClass", "requests": ["r/two"], "opaque": { "driver": "d", "parameters": {} } })
    );
    check(&world(&[given(&["0"])]), 1, "a: 1");
    // The second claim needs one as well.
    check(&world(&[claim(&json!({}))]), 2, "a: 0 1");
}

#[test]
fn enforces_claim_constraints() {
    let slices = [slice(gpus(&["x", "y", "y", "z"]), &json!({}))];
    let two = json!([{ "name": "r", "exactly": exactly(&json!({ "count": 2 })) }]);
    let check = |constraint: Value, expect: &str| {
        check(&world(&slices, &[requests(two.clone(), json!([constraint]))]), 1, expect);
    };
    check(json!({ "matchAttribute": "d/model" }), "a: 1 2");
    check(json!({ "distinctAttribute": "d/model" }), "a: 0 1");
    check(json!({ "matchAttribute": "other.io/rank" }), NONE);
    check(json!({ "matchAttribute": "d/missing" }), NONE);
    check(json!({ "matchAttribute": "d/model", "requests": ["other"] }), "a: 0 1");
}

#[test]
fn respects_device_taints() {
    let mut devices = gpus(&["x", "x"]);
    devices[0]["taints"] = json!([{ "key": "broken", "effect": "NoSchedule" }]);
    devices[1]["taints"] = json!([{ "key": "hint", "effect": "None" }]);
    let slices = [slice(devices, &json!({}))];
    let tolerations = json!([{ "key": "broken", "operator": "Exists" }]);
    gets(&slices, &json!({}), "a: 1");
    gets(&slices, &json!({ "tolerations": tolerations }), "a: 0");
    gets(&slices, &json!({ "allocationMode": "All" }), NONE);
    gets(&slices, &json!({ "allocationMode": "All", "tolerations": tolerations }), "a: 0 1");
}

#[test]
fn respects_taint_rules() {
    let slices = [slice(gpus(&["x", "x"]), &json!({}))];
    let taint_rule = |effect: &str, selector: &Value| json!({ "spec": { "deviceSelector": selector, "taint": { "key": "broken", "effect": effect } } });
    let cases = [
        ("NoSchedule", json!({ "device": "0" }), "a: 1"),
        ("NoExecute", json!({ "driver": "d", "pool": "p", "device": "0" }), "a: 1"),
        ("NoSchedule", json!({ "pool": "p" }), NONE),
        ("NoSchedule", json!({ "driver": "d" }), NONE),
        ("NoSchedule", json!({}), NONE),
        ("NoSchedule", json!({ "driver": "other", "pool": "p" }), "a: 0"),
        ("NoSchedule", json!({ "pool": "other" }), "a: 0"),
        ("NoSchedule", Value::Null, "a: 0"),
        ("None", json!({}), "a: 0"),
    ];

    // Each case replaces the previous rule.
    let mut strict = world(&slices, &[claim(&json!({}))]);
    let mut tolerant = world(&slices, &[claim(&json!({ "tolerations": [{ "key": "broken", "operator": "Exists" }] }))]);
    for (effect, selector, expected) in cases {
        strict.devices.set_taint_rule("r", Some(&taint_rule(effect, &selector)));
        check(&strict, 1, expected);
        tolerant.devices.set_taint_rule("r", Some(&taint_rule(effect, &selector)));
        check(&tolerant, 1, "a: 0");
    }

    strict.devices.set_taint_rule("r", Some(&taint_rule("NoSchedule", &json!({}))));
    strict.devices.set_taint_rule("r", None);
    check(&strict, 1, "a: 0");
}

#[test]
fn admin_access_does_not_consume_device() {
    let slices = [slice(gpus(&["x"]), &json!({}))];
    let watch = || claim(&json!({ "adminAccess": true, "allocationMode": "All" }));
    check(&world(&slices, &[watch(), given(&["0"])]), 1, "a: 0");
    let mut watched = given(&["0"]);
    watched["status"]["allocation"]["devices"]["results"][0]["adminAccess"] = true.into();
    check(&world(&slices, &[claim(&json!({})), watched]), 1, "a: 0");
}

#[test]
fn partitions_share_counters() {
    let part = |name: &str, memory: &str| {
        let counters = json!([{ "counterSet": "gpu", "counters": { "memory": { "value": memory } } }]);
        json!({ "name": name, "consumesCounters": counters })
    };
    let two = json!({ "spec": { "pool": { "resourceSliceCount": 2 } } });
    let mut counters = slice(json!([]), &two);
    counters["spec"]["sharedCounters"] = json!([{ "name": "gpu", "counters": { "memory": { "value": "40Gi" } } }]);
    let parts = slice(json!([part("whole", "40Gi"), part("half-0", "20Gi"), part("half-1", "20Gi")]), &two);
    let slices = [counters, parts];
    let of = |count: usize| claim(&json!({ "deviceClassName": "any", "count": count }));
    check(&world(&slices, &[of(1)]), 1, "a: whole");
    check(&world(&slices, &[of(2)]), 1, "a: half-0 half-1");
    check(&world(&slices, &[of(3)]), 1, NONE);
    check(&world(&slices, &[of(1), given(&["half-0"])]), 1, "a: half-1");
    check(&world(&slices, &[of(1), given(&["whole"])]), 1, NONE);
}

#[test]
fn shares_consumable_capacity() {
    let policy = json!({ "default": "1", "validRange": { "min": "1", "max": "8", "step": "2" } });
    let nic = json!({ "name": "nic", "allowMultipleAllocations": true, "capacity": { "rate": { "value": "10", "requestPolicy": policy } } });
    let slices = [slice(json!([nic]), &json!({}))];
    let of = |rate: &str| claim(&json!({ "deviceClassName": "any", "capacity": { "requests": { "rate": rate } } }));
    let taken = |claims: &[Value]| {
        let placement = place(&pod(claims.len()), &world(&slices, claims)).ok()?;
        let results =
            placement.grants.iter().map(|grant| grant.allocation.as_ref().unwrap()["devices"]["results"][0].clone());
        let results: Vec<Value> = results.collect();
        assert!(results.iter().all(|one| one["shareID"].as_str().is_some_and(|id| id.len() == 36)), "{results:?}");
        Some(
            results
                .iter()
                .map(|one| one["consumedCapacity"]["rate"].as_str().unwrap().to_owned())
                .collect::<Vec<_>>()
                .join(" "),
        )
    };
    assert_eq!(taken(&[of("2")]).as_deref(), Some("3"));
    assert_eq!(taken(&[of("5"), of("5")]).as_deref(), Some("5 5"));
    assert_eq!(taken(&[of("5"), of("6")]), None);
    assert_eq!(taken(&[of("8")]), None);
    assert_eq!(taken(&[claim(&json!({ "deviceClassName": "any" }))]).as_deref(), Some("1"));
}

#[test]
fn rounds_fractional_requests_up_to_a_step() {
    let policy = json!({ "default": "100m", "validRange": { "min": "100m", "max": "700m", "step": "200m" } });
    let capacity = json!({ "cores": { "value": "1", "requestPolicy": policy } });
    let slices = [slice(json!([{ "name": "0", "allowMultipleAllocations": true, "capacity": capacity }]), &json!({}))];
    let of = |cores: &str| claim(&json!({ "deviceClassName": "any", "capacity": { "requests": { "cores": cores } } }));

    for (requested, expected) in [("50m", Some("100m")), ("300m", Some("300m")), ("301m", Some("500m")), ("701m", None)]
    {
        let allocation = place(&pod(1), &world(&slices, &[of(requested)]))
            .ok()
            .and_then(|mut placement| placement.grants.remove(0).allocation);
        let consumed =
            allocation.as_ref().and_then(|one| one["devices"]["results"][0]["consumedCapacity"]["cores"].as_str());
        assert_eq!(consumed, expected, "{requested}");
    }
    check(&world(&slices, &[of("400m"), of("400m")]), 2, "a: 0 0");
    check(&world(&slices, &[of("400m"), of("501m")]), 2, NONE);
}

#[test]
fn waits_for_binding_conditions() {
    let mut devices = gpus(&["x"]);
    devices[0]["bindingConditions"] = json!(["Attached"]);
    devices[0]["bindingFailureConditions"] = json!(["Broken"]);
    let mut world = world(&[slice(devices, &json!({}))], &[claim(&json!({}))]);
    let allocation = place(&pod(1), &world).unwrap().grants.remove(0).allocation;
    let mut actual = |conditions: Value| {
        let mut claim = claim(&json!({}));
        let status = json!([{ "driver": "d", "pool": "p", "device": "0", "conditions": conditions }]);
        claim["status"] = json!({ "allocation": allocation, "reservedFor": [{ "uid": "pod" }], "devices": status });
        world.devices.set_claim("n/c0", Some(claim));
        world.devices.is_ready("n/c0", "pod")
    };
    assert_eq!(actual(json!([])), Ok(false));
    assert_eq!(actual(json!([{ "type": "Attached", "status": "True" }])), Ok(true));
    assert!(
        actual(json!([{ "type": "Broken", "status": "True", "reason": "No" }]))
            .unwrap_err()
            .to_string()
            .contains("reason=No")
    );
}

/// Returns the generated claim's name, its requests as `request count`, and the container mappings, for a pod on node
/// `a`.
fn provided(name: &str, spec: &Value, allocatable: &Value) -> (String, Vec<String>, Vec<String>) {
    let mut world = world(&[slice(gpus(&["x"; 8]), &json!({}))], &[]);
    let mut node = json!({ "metadata": { "name": "a" }, "status": { "allocatable": { "cpu": "2", "memory": "4Gi", "pods": "10" } } });
    merge(&mut node["status"]["allocatable"], allocatable);
    world.set_node(Node::read(&node).unwrap());
    world.devices.set_class("gpu", Some(&json!({ "spec": { "extendedResourceName": "example.com/gpu" } })));
    let pod = Pod::read(&json!({ "metadata": { "namespace": "n", "name": name, "uid": "u" }, "spec": spec })).unwrap();
    let placement = place(&pod, &world).unwrap();
    let Some(made) = placement.grants.iter().find_map(|grant| grant.made.as_ref()) else { return Default::default() };
    let list = |value: &Value, pointer: &str| value.pointer(pointer).and_then(Value::as_array).cloned().unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let requests = list(&made.claim, "/spec/devices/requests");
    let requests = requests.iter().map(|one| format!("{} {}", text(&one["name"]), one["exactly"]["count"])).collect();
    let users = list(&made.status, "/requestMappings");
    let users = users.iter().map(|one| format!("{} {}", text(&one["containerName"]), text(&one["requestName"])));
    assert_eq!(made.status["resourceClaimName"], made.claim["metadata"]["name"]);
    (text(&made.status["resourceClaimName"]), requests, users.collect())
}

/// Returns a container that requests `count` GPUs as an extended resource, and some CPU.
fn container(name: &str, count: usize, change: &Value) -> Value {
    let mut container =
        json!({ "name": name, "resources": { "requests": { "cpu": "1m", "example.com/gpu": count.to_string() } } });
    merge(&mut container, change);
    container
}

#[test]
fn init_containers_reuse_later_devices() {
    let own = json!({});
    let check = |starting: Value, requests: &[&str], users: &[&str]| {
        let spec = json!({ "initContainers": starting, "containers": [container("c", 1, &own), { "name": "none" }] });
        let (_, actual, by) = provided("p", &spec, &json!({}));
        assert_eq!(
            (actual, by),
            (requests.iter().map(|one| (*one).into()).collect(), users.iter().map(|one| (*one).into()).collect())
        );
    };
    check(json!([]), &["container-0-request-1 1"], &["c container-0-request-1"]);
    check(
        json!([container("i", 1, &own)]),
        &["container-1-request-1 1"],
        &["c container-1-request-1", "i container-1-request-1"],
    );
    // One request covers the largest shortfall, and a sidecar keeps its own devices.
    let sidecar = container("s", 1, &json!({ "restartPolicy": "Always" }));
    check(
        json!([container("i", 3, &own), sidecar, container("j", 3, &own)]),
        &["container-1-request-1 1", "container-2-request-1 2", "container-3-request-1 1"],
        &[
            "s container-1-request-1",
            "c container-3-request-1",
            "i container-1-request-1",
            "i container-3-request-1",
            "j container-3-request-1",
            "i container-2-request-1",
            "j container-2-request-1",
        ],
    );
}

#[test]
fn uses_dra_where_no_device_plugin_exists() {
    let spec = json!({ "containers": [container("c", 1, &json!({}))] });
    let check = |name: &str, allocatable: Value, stem: &str| {
        let (claim, ..) = provided(name, &spec, &allocatable);
        let actual = claim.rsplit_once('-').map_or("", |(stem, _)| stem);
        assert_eq!(actual, stem, "{name} {allocatable}");
    };
    check("p", json!({}), "p-extended-resources");
    check("p", json!({ "example.com/gpu": "2" }), "");
    // The node's plugin was removed.
    check("p", json!({ "example.com/gpu": "0" }), "p-extended-resources");
    // A truncated name must still end in a valid character.
    let long = "a".repeat(35);
    check(&format!("{long}.-b"), json!({}), &format!("{long}-extended-resources"));
    check(&format!("{long}bcdef"), json!({}), &format!("{long}bc-extended-resources"));
}

#[test]
fn search_stops_at_step_budget() {
    let slices = [slice(gpus(&["x"; 40]), &json!({}))];
    let attribute = json!([{ "matchAttribute": "other.io/rank" }]);
    let many = json!([{ "name": "r", "exactly": exactly(&json!({ "count": 16 })) }, { "name": "s", "exactly": exactly(&json!({ "count": 16 })) }]);
    check(&world(&slices, &[requests(many.clone(), attribute)]), 1, NONE);
    // The search cannot detect early that the last request is unsatisfiable.
    let last = json!([{ "matchAttribute": "other.io/rank", "requests": ["t"] }]);
    let mut all = many.as_array().unwrap().clone();
    all[1]["exactly"]["count"] = 8.into();
    all.push(json!({ "name": "t", "exactly": exactly(&json!({ "count": 2 })) }));
    check(&world(&slices, &[requests(all.into(), last)]), 1, "timed out trying to allocate devices");
}

#[test]
fn pods_without_claims_skip_search() {
    let mut world = world(&[], &[]);
    world.assume(Arc::new(pod(0)), "a");
    assert_eq!(place(&pod(0), &world).unwrap().grants, []);
}
