//! Table-driven scheduling tests.

use std::sync::Arc;

use api_json::{Value, json};

use super::*;

/// Returns nodes `a`, `b`, ... with 2 CPUs, 4 GiB and 10 pods, each with one change merged in.
pub(crate) fn cluster(changes: &[Value]) -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::default();
    for (change, name) in changes.iter().zip('a'..) {
        let mut node = json!({
            "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name } }, "spec": {},
            "status": { "allocatable": { "cpu": "2", "memory": "4Gi", "pods": "10" } },
        });
        merge(&mut node, change);
        snapshot.set_node(Node::read(&node).unwrap());
    }
    snapshot
}

/// Merges objects recursively and replaces all other values.
pub(crate) fn merge(object: &mut Value, change: &Value) {
    match (object, change) {
        (Value::Object(object), Value::Object(change)) => {
            change.iter().for_each(|(key, value)| merge(object.entry(key).or_insert(Value::Null), value));
        }
        (object, change) => *object = change.clone(),
    }
}

/// Returns pod `n/<name>` with this spec.
pub(crate) fn pod(name: &str, spec: &Value) -> Pod {
    let metadata = json!({ "name": name, "namespace": "n", "uid": name, "labels": { "app": "x" } });
    Pod::read(&json!({ "metadata": metadata, "spec": spec })).unwrap()
}

pub(crate) fn requests(cpu: &str, memory: &str) -> Value {
    json!({ "containers": [{ "resources": { "requests": { "cpu": cpu, "memory": memory } } }] })
}

pub(crate) fn on(node: &str, mut spec: Value) -> Value {
    spec["nodeName"] = node.into();
    spec
}

pub(crate) fn zone(zone: &str) -> Value {
    json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": zone } } })
}

/// Checks the node that a pod gets, or why it is unschedulable.
fn check(nodes: &[Value], bound: &[Value], spec: &Value, expect: &str) {
    let mut snapshot = cluster(nodes);
    bound.iter().enumerate().for_each(|(at, spec)| snapshot.set_pod(pod(&format!("bound-{at}"), spec)));
    let placed = place(&pod("p", spec), &snapshot);
    assert_eq!(placed.map_or_else(|why| why.to_string(), |placement| placement.node), expect, "{spec}");
}

/// Builds the expected message from the filter and preemption reasons.
fn unschedulable_message(nodes: usize, reasons: &str, preemption: &str) -> String {
    format!(
        "0/{nodes} nodes are available: {reasons}. no new claims to deallocate, preemption: 0/{nodes} nodes are \
         available: {preemption}."
    )
}

const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

#[test]
fn reports_empty_cluster() {
    check(&[], &[], &json!({}), "no nodes available to schedule pods");
}

#[test]
fn reports_insufficient_resources() {
    let empty = || json!({});
    check(&[empty()], &[], &requests("2", "4Gi"), "a");
    let beyond = unschedulable_message(1, "1 Insufficient cpu, 1 Insufficient memory", &format!("1 {NOT_HELPFUL}"));
    check(&[empty()], &[], &requests("3", "5Gi"), &beyond);
    let taken = unschedulable_message(1, "1 Insufficient cpu", &format!("1 {NO_VICTIMS}"));
    check(&[empty()], &[on("a", requests("1500m", "1Gi"))], &requests("600m", "1Gi"), &taken);
    check(&[empty(), empty()], &[on("a", requests("1500m", "1Gi"))], &requests("600m", "1Gi"), "b");
    let extended = json!({ "containers": [{ "resources": { "requests": { "example.com/gpu": "1" } } }] });
    check(
        &[empty()],
        &[],
        &extended,
        &unschedulable_message(1, "1 Insufficient example.com/gpu", &format!("1 {NOT_HELPFUL}")),
    );
    let full = json!({ "status": { "allocatable": { "pods": "1" } } });
    let crowded = unschedulable_message(1, "1 Too many pods", &format!("1 {NO_VICTIMS}"));
    check(&[full], &[on("a", json!({}))], &json!({}), &crowded);
}

#[test]
fn pod_waits_for_resource_claim() {
    let claims = json!({ "resourceClaims": [{ "name": "gpu", "resourceClaimName": "one" }] });
    check(
        &[json!({})],
        &[],
        &claims,
        &unschedulable_message(1, r#"resourceclaim "one" not found"#, &format!("1 {NOT_HELPFUL}")),
    );
}

#[test]
fn init_containers_sidecars_and_overhead_count() {
    let container =
        |cpu: &str, policy: &str| json!({ "restartPolicy": policy, "resources": { "requests": { "cpu": cpu } } });
    let cpu = |spec: Value| pod("p", &spec).requests.milli_cpu;
    let main = || json!([container("300m", ""), container("200m", "")]);
    assert_eq!(cpu(json!({ "containers": main() })), 500);
    assert_eq!(cpu(json!({ "containers": main(), "initContainers": [container("400m", "")] })), 500);
    assert_eq!(cpu(json!({ "containers": main(), "initContainers": [container("900m", "")] })), 900);
    let sidecar = || container("100m", "Always");
    assert_eq!(cpu(json!({ "containers": main(), "initContainers": [sidecar(), container("900m", "")] })), 1000);
    assert_eq!(cpu(json!({ "containers": main(), "initContainers": [container("400m", ""), sidecar()] })), 600);
    assert_eq!(cpu(json!({ "containers": main(), "overhead": { "cpu": "50m" } })), 550);
    assert_eq!(cpu(json!({ "containers": main(), "resources": { "requests": { "cpu": "1" } } })), 1000);
}

#[test]
fn aggregates_first_reason_per_node() {
    let taint = |effect: &str| json!({ "spec": { "taints": [{ "key": "k", "value": "v", "effect": effect }] } });
    let cordoned = json!({ "spec": { "unschedulable": true } });
    let reasons = "1 Insufficient cpu, 1 node(s) were unschedulable, 2 node(s) had untolerated taint(s)";
    let nodes = [json!({}), taint("NoSchedule"), taint("NoExecute"), cordoned];
    let preemption = format!("4 {NOT_HELPFUL}");
    check(&nodes, &[], &requests("3", "1Gi"), &unschedulable_message(4, reasons, &preemption));
    let tolerant =
        json!({ "tolerations": [{ "key": "k", "operator": "Equal", "value": "v", "effect": "NoSchedule" }] });
    check(&nodes[1..3], &[], &tolerant, "a");
    check(&nodes[3..], &[], &json!({ "tolerations": [{ "operator": "Exists" }] }), "a");
    let mut never = requests("3", "1Gi");
    never["preemptionPolicy"] = "Never".into();
    let why = "0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption: not eligible due \
               to preemptionPolicy=Never.";
    check(&[json!({})], &[], &never, why);
}

#[test]
fn honors_node_selector_and_affinity() {
    let affinity = |terms: Value| {
        let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } });
        json!({ "affinity": { "nodeAffinity": required } })
    };
    let nodes = [zone("x"), zone("y"), zone("z")];
    let zones = |operator: &str, values: &[&str]| json!({ "key": "topology.kubernetes.io/zone", "operator": operator, "values": values });
    check(&nodes, &[], &json!({ "nodeSelector": { "topology.kubernetes.io/zone": "y" } }), "b");
    check(&nodes, &[], &affinity(json!([{ "matchExpressions": [zones("NotIn", &["x", "y"])] }])), "c");
    check(&nodes, &[], &affinity(json!([{ "matchExpressions": [zones("In", &["x"])] }, {}])), "a");
    let none =
        unschedulable_message(3, "3 node(s) didn't match Pod's node affinity/selector", &format!("3 {NOT_HELPFUL}"));
    check(&nodes, &[], &affinity(json!([{ "matchExpressions": [zones("DoesNotExist", &[])] }])), &none);
    let named =
        |name: &str| json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [name] }] }]);
    check(&nodes, &[], &affinity(named("b")), "b");
    let other =
        unschedulable_message(3, "3 node(s) didn't satisfy plugin(s) [NodeAffinity]", &format!("3 {NOT_HELPFUL}"));
    check(&nodes, &[], &affinity(named("q")), &other);
    let liked = json!({ "preference": { "matchExpressions": [zones("In", &["y"])] }, "weight": 1 });
    let preferred = json!({ "preferredDuringSchedulingIgnoredDuringExecution": [liked] });
    check(&nodes, &[], &json!({ "affinity": { "nodeAffinity": preferred } }), "b");
}

#[test]
fn detects_host_port_conflicts() {
    let port = |ip: &str| json!({ "containers": [{ "ports": [{ "hostPort": 80, "hostIP": ip }] }] });
    let taken = unschedulable_message(
        1,
        "1 node(s) didn't have free ports for the requested pod ports",
        &format!("1 {NO_VICTIMS}"),
    );
    check(&[json!({})], &[on("a", port(""))], &port("10.0.0.1"), &taken);
    check(&[json!({})], &[on("a", port("10.0.0.2"))], &port("10.0.0.1"), "a");
    check(&[json!({}), json!({})], &[on("a", port(""))], &port(""), "b");
}

#[test]
fn honors_topology_spread() {
    let spread = |when: &str| {
        let selector = json!({ "matchLabels": { "app": "x" } });
        let key = "topology.kubernetes.io/zone";
        let constraint =
            json!({ "maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": when, "labelSelector": selector });
        json!({ "topologySpreadConstraints": [constraint] })
    };
    let bound = [on("a", json!({})), on("a", json!({})), on("b", json!({}))];
    check(&[zone("x"), zone("y")], &bound, &spread("DoNotSchedule"), "b");
    check(&[zone("x"), zone("y")], &bound, &spread("ScheduleAnyway"), "b");
    check(&[zone("x"), zone("x"), zone("y")], &bound, &spread("DoNotSchedule"), "c");
    let tight =
        json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": "y" } }, "spec": { "unschedulable": true } });
    let broken = "1 node(s) didn't match pod topology spread constraints, 1 node(s) were unschedulable";
    let preemption = format!("1 {NO_VICTIMS}, 1 {NOT_HELPFUL}");
    check(&[zone("x"), tight], &bound[..1], &spread("DoNotSchedule"), &unschedulable_message(2, broken, &preemption));
    let missing = "1 node(s) didn't match pod topology spread constraints (missing required label)";
    check(&[json!({})], &[], &spread("DoNotSchedule"), &unschedulable_message(1, missing, &format!("1 {NOT_HELPFUL}")));
}

#[test]
fn spreads_controller_pods_by_default() {
    let owned = |name: &str, node: &str| {
        let owner = json!({ "uid": "rs", "controller": true });
        let metadata = json!({ "name": name, "namespace": "n", "uid": name, "ownerReferences": [owner] });
        Pod::read(&json!({ "metadata": metadata, "spec": { "nodeName": node } })).unwrap()
    };
    let mut snapshot = cluster(&[zone("x"), zone("x"), zone("y"), zone("y")]);
    for at in 0..8 {
        let pod = Arc::new(owned(&format!("p{at}"), ""));
        let placed = place(&pod, &snapshot).unwrap();
        snapshot.assume(pod, &placed.node);
    }
    assert!(snapshot.nodes().all(|(state, _)| state.pods.len() == 2));
}

#[test]
fn honors_pod_affinity_and_anti_affinity() {
    let rule = |kind: &str| {
        let term =
            json!({ "labelSelector": { "matchLabels": { "app": "x" } }, "topologyKey": "kubernetes.io/hostname" });
        json!({ "affinity": { kind: { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
    };
    let nodes = [json!({}), json!({})];
    check(&nodes, &[on("b", json!({}))], &rule("podAffinity"), "b");
    check(&nodes[..1], &[], &rule("podAffinity"), "a");
    check(&nodes, &[on("b", json!({}))], &rule("podAntiAffinity"), "a");
    check(&nodes, &[on("b", rule("podAntiAffinity"))], &json!({}), "a");
    let passing = format!("1 {NO_VICTIMS}");
    let own = unschedulable_message(1, "1 node(s) didn't match pod anti-affinity rules", &passing);
    check(&nodes[..1], &[on("a", json!({}))], &rule("podAntiAffinity"), &own);
    let theirs = unschedulable_message(1, "1 node(s) didn't satisfy existing pods anti-affinity rules", &passing);
    check(&nodes[..1], &[on("a", rule("podAntiAffinity"))], &json!({}), &theirs);
    let mut unrelated = rule("podAffinity");
    unrelated["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0]["labelSelector"] =
        json!({ "matchLabels": { "app": "other" } });
    let alone = unschedulable_message(1, "1 node(s) didn't match pod affinity rules", &format!("1 {NOT_HELPFUL}"));
    check(&nodes[..1], &[], &unrelated, &alone);
}

#[test]
fn scores_by_capacity_taints_and_images() {
    let busy = [on("a", requests("1", "2Gi"))];
    check(&[json!({}), json!({})], &busy, &requests("100m", "100Mi"), "b");
    let avoided = json!({ "spec": { "taints": [{ "key": "k", "effect": "PreferNoSchedule" }] } });
    check(&[avoided, json!({})], &[], &json!({}), "b");
    let image = json!({ "status": { "images": [{ "names": ["reg/app:1"], "sizeBytes": 900 << 20 }] } });
    let spec = json!({ "containers": [{ "image": "reg/app:1" }] });
    check(&[json!({}), image], &[], &spec, "b");
}

#[test]
fn totals_follow_incremental_updates() {
    let mut snapshot = cluster(&[json!({})]);
    let free_cpu = |snapshot: &ClusterSnapshot| snapshot.nodes().next().map(|(state, _)| state.requested.milli_cpu);
    let bound = |spec: Value| pod("p", &on("a", spec));
    snapshot.assume(Arc::new(pod("p", &requests("1", "1Gi"))), "a");
    assert_eq!(free_cpu(&snapshot), Some(1000));
    snapshot.set_pod(pod("p", &requests("1", "1Gi")));
    assert_eq!(free_cpu(&snapshot), Some(1000), "an assumed pod counts until it is bound");
    snapshot.set_pod(bound(requests("500m", "1Gi")));
    assert_eq!(free_cpu(&snapshot), Some(500));
    snapshot.forget("n/p");
    assert_eq!(free_cpu(&snapshot), Some(500), "a bound pod cannot be forgotten");
    snapshot.remove_node("a");
    assert!(snapshot.is_empty() && snapshot.holds("n/p"));
    snapshot.set_node(Node { name: "a".into(), ..Node::default() });
    assert_eq!(free_cpu(&snapshot), Some(500), "pods outlive their node");
    let mut finished = bound(requests("500m", "1Gi"));
    finished.finished = true;
    snapshot.set_pod(finished);
    assert_eq!((free_cpu(&snapshot), snapshot.holds("n/p")), (Some(0), false));
}

#[test]
fn removing_a_huge_request_keeps_the_other_pods_counted() {
    let totals = |snapshot: &ClusterSnapshot| {
        let (state, _) = snapshot.nodes().next().unwrap();
        [state.requested.clone(), state.scoring_requested.clone()]
    };

    for resource in ["cpu", "memory", "ephemeral-storage", "example.com/gpu"] {
        let requesting = |name: &str, amount: i64| {
            let resources = json!({ "requests": { (resource): amount.to_string() } });
            pod(name, &on("a", json!({ "containers": [{ "resources": resources }] })))
        };
        let mut snapshot = cluster(&[json!({})]);
        snapshot.set_pod(requesting("small", 1));
        let before = totals(&snapshot);

        snapshot.set_pod(requesting("huge", i64::MAX));
        snapshot.remove_pod("n/huge");
        assert_eq!(totals(&snapshot), before, "{resource}");
    }
}

#[test]
fn huge_request_does_not_overflow_filters_or_scores() {
    let huge = i64::MAX.to_string();
    let mut snapshot = cluster(&[json!({}), json!({})]);
    snapshot.set_pod(pod("huge", &on("a", requests(&huge, &huge))));
    snapshot.nominate(&Arc::new(pod("nominated", &requests("1", "1Gi"))), "a");

    // The first pod is filtered out of `a`. The second requests nothing, so both nodes are scored.
    for spec in [requests("1", "1Gi"), json!({ "containers": [{}] })] {
        assert_eq!(place(&pod("p", &spec), &snapshot).unwrap().node, "b", "{spec}");
    }
}

/// Returns the node and the victims that preemption selects for a pod of this priority.
fn preempted(nodes: &[Value], bound: &[(&str, i32, Value)], priority: i32, spec: &Value, budget: &Value) -> String {
    let mut snapshot = cluster(nodes);
    for (at, (node, priority, spec)) in bound.iter().enumerate() {
        let mut spec = on(node, spec.clone());
        spec["priority"] = (*priority).into();
        snapshot.set_pod(pod(&format!("p{at}"), &spec));
    }
    if !budget.is_null() {
        snapshot.budgets.insert("n/b".into(), Budget::read(budget));
    }
    let mut spec = spec.clone();
    spec["priority"] = priority.into();
    let pod = pod("new", &spec);
    let mut why = place(&pod, &snapshot).unwrap_err();
    let before = format!("{:?}", snapshot.nodes().map(|(state, _)| state).collect::<Vec<_>>());
    let found = preempt(&pod, &mut snapshot, &mut why);
    assert_eq!(before, format!("{:?}", snapshot.nodes().map(|(state, _)| state).collect::<Vec<_>>()));
    let Some(found) = found else { return why.to_string() };
    assert!(!why.to_string().contains("preemption"), "{why}");
    let victims: Vec<&str> = found.victims.iter().map(|pod| pod.name.as_str()).collect();
    format!("{}: {}", found.node, victims.join(" "))
}

#[test]
fn preemption_minimizes_harm() {
    let check = |bound: &[(&str, i32, Value)], priority: i32, spec: &Value, budget: &Value, expect: &str| {
        assert_eq!(preempted(&[json!({}), json!({})], bound, priority, spec, budget), expect);
    };
    let half = || requests("1", "1Gi");
    let full = [("a", 5, half()), ("a", 1, half()), ("b", 5, half()), ("b", 5, half())];
    check(&full, 10, &half(), &Value::Null, "a: p1");
    check(&full, 10, &requests("2", "1Gi"), &Value::Null, "a: p0 p1");
    check(&full, 3, &half(), &Value::Null, "a: p1");
    let no_victims = unschedulable_message(2, "2 Insufficient cpu", &format!("2 {NO_VICTIMS}"));
    check(&full, 1, &half(), &Value::Null, &no_victims);
    let too_little = unschedulable_message(2, "2 Insufficient cpu", &format!("1 Insufficient cpu, 1 {NO_VICTIMS}"));
    check(&full, 3, &requests("2", "1Gi"), &Value::Null, &too_little);
    let budget = json!({ "metadata": { "namespace": "n" }, "status": { "disruptionsAllowed": 0 },
                         "spec": { "selector": { "matchLabels": { "app": "x" } } } });
    check(&full, 10, &half(), &budget, "a: p1");
    let port = json!({ "containers": [{ "ports": [{ "hostPort": 80 }] }] });
    let taken = [("a", 1, port.clone()), ("a", 1, half()), ("b", 2, port.clone())];
    check(&taken, 10, &port, &Value::Null, "a: p0");
}

#[test]
fn nominated_node_is_reserved() {
    let half = || requests("1", "1Gi");
    let mut snapshot = cluster(&[json!({})]);
    let urgent = |name: &str, priority: i32| {
        let mut spec = half();
        spec["priority"] = priority.into();
        Arc::new(pod(name, &spec))
    };
    snapshot.set_pod(pod("old", &on("a", half())));
    let first = urgent("first", 5);
    snapshot.nominate(&first, "a");
    assert!(place(&urgent("same", 5), &snapshot).is_err());
    assert!(place(&urgent("less", 1), &snapshot).is_err());
    assert_eq!(place(&urgent("more", 6), &snapshot).unwrap().node, "a");
    assert_eq!(place(&first, &snapshot).unwrap().node, "a");
    let mut going = pod("old", &on("a", requests("2", "1Gi")));
    going.preempted = true;
    snapshot.set_pod(going);
    let mut why = place(&first, &snapshot).unwrap_err();
    assert!(preempt(&first, &mut snapshot, &mut why).is_none());
    assert!(why.to_string().ends_with("not eligible due to a terminating pod on the nominated node."), "{why}");
    snapshot.withdraw("n/first");
    assert!(snapshot.nominated("n/first").is_none());
}

#[test]
fn terms_match_only_their_namespaces() {
    // Each case has extra fields for the term of a pod in `m`, and whether the term separates it from a pod in `n`.
    let rows = [
        (json!({}), false),
        (json!({ "namespaces": ["m", "o"] }), false),
        (json!({ "namespaces": ["n"] }), true),
        (json!({ "namespaceSelector": {} }), true),
    ];
    for (mut term, expect) in rows {
        merge(&mut term, &json!({ "labelSelector": {}, "topologyKey": "kubernetes.io/hostname" }));
        let affinity = json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } });
        let object = json!({ "metadata": { "name": "w", "namespace": "m" }, "spec": { "affinity": affinity } });
        let with_term = Arc::new(Pod::read(&object).unwrap());
        let plain = Arc::new(pod("p", &json!({})));

        for (first, second) in [(&with_term, &plain), (&plain, &with_term)] {
            let mut snapshot = cluster(&[json!({})]);
            snapshot.assume(first.clone(), "a");
            assert_eq!(place(second, &snapshot).is_err(), expect, "{term}, {} first", first.key());
        }
    }
}

#[test]
fn node_must_declare_required_features() {
    let spec = json!({ "containers": [{ "restartPolicyRules": [{ "action": "RestartAllContainers" }] }] });
    let declares = json!({ "status": { "declaredFeatures": api::kinds::pod::features::DECLARED } });
    check(&[json!({}), declares], &[], &spec, "b");
    let why = unschedulable_message(1, "1 node(s) didn't match Pod's required features", &format!("1 {NOT_HELPFUL}"));
    check(&[json!({})], &[], &spec, &why);
}

#[test]
fn shrinking_pod_counts_until_it_has_shrunk() {
    let container = |cpu: &str| json!([{ "name": "c", "resources": { "requests": { "cpu": cpu } } }]);
    let object = json!({ "spec": { "containers": container("1") }, "status": { "containerStatuses": container("2") } });
    assert_eq!(Pod::read(&object).unwrap().requests.milli_cpu, 2_000);
}
