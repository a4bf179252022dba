//! Table-driven tests of admission, capacity, conditions and static pods.

use api_json::json;
use api_views::{Node, NodeStatus, Pod};
use jiff::Timestamp;

use super::*;
use crate::eviction_thresholds::Signal;

fn node() -> Value {
    json!({
        "metadata": {"name": "n1", "labels": {"zone": "a", "size": "10"}},
        "spec": {"taints": [{"key": "old", "effect": "NoExecute"}, {"key": "busy", "effect": "NoSchedule"}]},
        "status": {"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "3"}},
    })
}

fn pod(spec: Value) -> Pod {
    let mut spec = spec;
    if spec.get("tolerations").is_none() {
        spec["tolerations"] = json!([{"key": "old", "operator": "Exists"}]);
    }
    Pod::from(json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec}))
}

fn requesting(cpu: &str, memory: &str) -> Value {
    json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu, "memory": memory}}}]})
}

fn check(spec: Value, others: &[Value], expect: Result<(), (&str, &str)>) {
    let others: Vec<_> = others.iter().map(|other| pod(other.clone())).collect();
    let found = admit(&pod(spec.clone()), &others, Node::of(&node()));
    let expect = expect.map_err(|(reason, message)| (reason.to_owned(), format!("Pod was rejected: {message}")));
    assert_eq!(found.map_err(|failure| (failure.reason, failure.message)), expect, "{spec}");
}

#[test]
fn admits_extended_resource_from_claim_after_device_plugin_is_removed() {
    let mut node = node();
    node["status"]["allocatable"]["example.com/gpu"] = json!("0");
    let mut pod = pod(json!({"containers": [{"name": "c", "resources": {"requests": {"example.com/gpu": "1"}}}]}));
    assert_eq!(admit(&pod, &[], Node::of(&node)).unwrap_err().reason, "OutOfexample.com/gpu");
    let mapping = json!({"containerName": "c", "resourceName": "example.com/gpu", "requestName": "r"});
    pod.set_status(json!({"extendedResourceClaimStatus": {"requestMappings": [mapping]}}));
    assert!(admit(&pod, &[], Node::of(&node)).is_ok());
}

#[test]
fn node_without_a_status_is_not_full() {
    let node = json!({"metadata": {"name": "n1"}});
    assert_eq!(admit(&pod(requesting("1", "1Mi")), &[], Node::of(&node)), Ok(()));
}

#[test]
fn rejects_pods_that_exceed_allocatable() {
    check(requesting("1", "512Mi"), &[requesting("1", "512Mi")], Ok(()));
    let cpu = "Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000";
    check(requesting("1500m", "1Mi"), &[requesting("1", "1Mi")], Err(("OutOfcpu", cpu)));
    let memory = "Node didn't have enough resource: memory, requested: 2147483648, used: 0, capacity: 1073741824";
    check(requesting("1", "2Gi"), &[], Err(("OutOfmemory", memory)));
    let pods = "Node didn't have enough resource: pods, requested: 1, used: 3, capacity: 3";
    check(json!({}), &[json!({}), json!({}), json!({})], Err(("OutOfpods", pods)));
    let sidecar = json!({
        "initContainers": [
            {"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "1"}}},
            {"name": "i", "resources": {"requests": {"cpu": "1500m"}}},
        ],
        "containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}],
    });
    let both = "Node didn't have enough resource: cpu, requested: 2500, used: 0, capacity: 2000";
    check(sidecar, &[], Err(("OutOfcpu", both)));
}

#[test]
fn checks_affinity_host_ports_and_taints() {
    let affinity = "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    check(json!({"nodeSelector": {"zone": "a"}}), &[], Ok(()));
    check(json!({"os": {"name": "linux"}}), &[], Ok(()));
    let other_os = "Failed to admit pod as the OS field doesn't match node OS";
    check(json!({"os": {"name": "windows"}}), &[], Err(("PodOSNotSupported", other_os)));
    check(json!({"nodeSelector": {"zone": "b"}}), &[], Err(("NodeAffinity", affinity)));
    let required = |term: Value| json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}});
    check(required(json!({"matchExpressions": [{"key": "size", "operator": "Gt", "values": ["5"]}]})), &[], Ok(()));
    check(
        required(json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]})),
        &[],
        Ok(()),
    );
    check(required(json!({})), &[], Err(("NodeAffinity", affinity)));
    check(
        required(json!({"matchExpressions": [{"key": "zone", "operator": "DoesNotExist"}]})),
        &[],
        Err(("NodeAffinity", affinity)),
    );
    let name = "Predicate NodeName failed: node(s) didn't match the requested node name";
    check(json!({"nodeName": "n2"}), &[], Err(("NodeName", name)));
    let port = |ip: &str, protocol: &str| json!({"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": 80, "hostIP": ip, "protocol": protocol}]}]});
    let ports = "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
    check(port("", "TCP"), &[port("10.0.0.1", "TCP")], Err(("NodePorts", ports)));
    check(port("10.0.0.2", "TCP"), &[port("10.0.0.1", "TCP")], Ok(()));
    check(port("", "UDP"), &[port("", "TCP")], Ok(()));
    let taint = "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate";
    check(json!({"tolerations": []}), &[], Err(("TaintToleration", taint)));
    check(json!({"tolerations": [{"operator": "Exists"}]}), &[], Ok(()));
    check(
        json!({"tolerations": [{"key": "old", "operator": "Equal", "value": "x"}]}),
        &[],
        Err(("TaintToleration", taint)),
    );
}

fn healthy() -> HostInfo {
    HostInfo {
        cpu_milli: 2_000,
        memory_bytes: 8 << 30,
        disk_bytes: 100 << 30,
        pods_max: 110,
        memory_bytes_free: 4 << 30,
        disk_bytes_free: 50 << 30,
        inodes: Some(Inodes { free: 90, total: 100 }),
        pids: Some(Pids { used: 100, limit: 1_000 }),
        ..HostInfo::default()
    }
}

#[test]
fn allocatable_excludes_reserved_resources() {
    let mut host = healthy();
    host.reserved.insert("cpu".into(), json!("500m"));
    let found = plan(&host, NodeStatus::of(&Value::Null), Timestamp::UNIX_EPOCH);
    let text = |list: &ResourceList, name: &str| list[name].as_str().unwrap().to_owned();
    let row = |name: &str| (text(&found.capacity, name), text(&found.allocatable, name));
    assert_eq!(row("cpu"), ("2".into(), "1500m".into()));
    assert_eq!(row("memory"), ("8Gi".into(), "8092Mi".into()));
    assert_eq!(row("pods"), ("110".into(), "110".into()));
    assert_eq!(row("ephemeral-storage").0, "100Gi");
    host.huge_pages = vec![HugePages { page_bytes: 2 << 20, count: 512 }, HugePages { page_bytes: 1 << 30, count: 0 }];
    let found = plan(&host, NodeStatus::of(&Value::Null), Timestamp::UNIX_EPOCH);
    let row = |name: &str| (text(&found.capacity, name), text(&found.allocatable, name));
    assert_eq!(row("hugepages-2Mi"), ("1Gi".into(), "1Gi".into()));
    assert_eq!((row("hugepages-1Gi").0, row("memory").1), ("0".into(), "7068Mi".into()));
}

#[test]
fn extended_resources_are_kept_and_allocatable() {
    let mut host = healthy();
    host.reserved.insert("example.com/dongle".into(), json!("1"));
    let check = |capacity: Value, allocatable: Value, expect: Option<(&str, &str)>| {
        let status = json!({"capacity": capacity, "allocatable": allocatable});
        let found = plan(&host, NodeStatus::of(&status), Timestamp::UNIX_EPOCH);
        let text = |list: &ResourceList| Some(list.get("example.com/dongle")?.as_str()?.to_owned());
        let expect = expect.map(|(all, rest)| (all.to_owned(), rest.to_owned()));
        assert_eq!(text(&found.capacity).zip(text(&found.allocatable)), expect);
        assert_eq!((found.capacity["cpu"].clone(), found.allocatable.len()), (json!("2"), found.capacity.len()));
    };
    check(json!({"example.com/dongle": "4", "cpu": "64"}), json!({}), Some(("4", "3")));
    check(json!({"example.com/dongle": "2"}), json!({"example.com/dongle": "9"}), Some(("2", "1")));
    check(json!({"example.com/dongle": "0"}), json!({}), Some(("0", "0")));
    check(json!({}), json!({"example.com/dongle": "9"}), None);
}

#[test]
fn conditions_follow_host_and_keep_transition_times() {
    let now: Timestamp = "2026-01-01T01:00:00Z".parse().unwrap();
    let check = |change: fn(&mut HostInfo), old: &[Value], kind: &str, expect: &str| {
        let mut host = healthy();
        change(&mut host);
        let found = plan(&host, &json!({"conditions": old}).into(), now);
        let one = found.conditions.iter().find(|one| one["type"] == kind).unwrap();
        let field = |name: &str| one[name].as_str().unwrap().to_owned();
        assert_eq!([field("status"), field("reason"), field("lastTransitionTime")].join(" "), expect);
        found
    };
    let start = "2026-01-01T01:00:00Z";
    check(|_| {}, &[], "Ready", &format!("True KubeletReady {start}"));
    check(|_| {}, &[], "MemoryPressure", &format!("False KubeletHasSufficientMemory {start}"));
    check(
        |host| host.memory_bytes_free = 1,
        &[],
        "MemoryPressure",
        &format!("True KubeletHasInsufficientMemory {start}"),
    );
    check(|host| host.disk_bytes_free = 1, &[], "DiskPressure", &format!("False KubeletHasNoDiskPressure {start}"));
    check(
        |host| host.recent_pressure = vec![Signal::Disk],
        &[],
        "DiskPressure",
        &format!("True KubeletHasDiskPressure {start}"),
    );
    check(
        |host| host.recent_pressure = vec![Signal::Memory],
        &[],
        "MemoryPressure",
        &format!("True KubeletHasInsufficientMemory {start}"),
    );
    check(
        |host| host.inodes = Some(Inodes { free: 1, total: 1_000 }),
        &[json!({"type": "DiskPressure", "status": "True", "lastTransitionTime": "2025-01-01T00:00:00Z"})],
        "DiskPressure",
        "True KubeletHasDiskPressure 2025-01-01T00:00:00Z",
    );
    check(
        |host| host.pids = Some(Pids { used: 999, limit: 1_000 }),
        &[],
        "PIDPressure",
        &format!("True KubeletHasInsufficientPID {start}"),
    );
    let old = |status: &str, at: &str| {
        [
            json!({"type": "DiskPressure", "status": status, "lastTransitionTime": at}),
            json!({"type": "Other", "status": "True"}),
        ]
    };
    let found = check(
        |_| {},
        &old("False", "2025-01-01T00:00:00Z"),
        "DiskPressure",
        "False KubeletHasNoDiskPressure 2025-01-01T00:00:00Z",
    );
    assert_eq!(found.conditions.last().unwrap()["type"], "Other");
    let found = check(
        |_| {},
        &old("True", "2026-01-01T00:58:00Z"),
        "DiskPressure",
        "True KubeletHasDiskPressure 2026-01-01T00:58:00Z",
    );
    assert_eq!(found.wake_at, Some("2026-01-01T01:03:00Z".parse().unwrap()));
    check(
        |_| {},
        &old("True", "2026-01-01T00:50:00Z"),
        "DiskPressure",
        &format!("False KubeletHasNoDiskPressure {start}"),
    );
    let down = format!("False KubeletNotReady {start}");
    let found = check(|host| runtime_down_since(host, "2026-01-01T00:59:45Z"), &[], "Ready", &down);
    assert_eq!(found.conditions[3]["message"], "container runtime is down: x");
    let ready = [json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"})];
    let found = check(
        |host| runtime_down_since(host, "2026-01-01T00:59:45Z"),
        &ready,
        "Ready",
        "True KubeletReady 2026-01-01T00:00:00Z",
    );
    assert_eq!(found.wake_at, Some("2026-01-01T01:00:15Z".parse().unwrap()));
    check(|host| runtime_down_since(host, "2026-01-01T00:59:30Z"), &ready, "Ready", &down);
}

fn runtime_down_since(host: &mut HostInfo, since: &str) {
    host.runtime_outage = Some(RuntimeOutage { why: "x".into(), since: since.parse().unwrap() });
}

#[test]
fn builds_static_pod_and_mirror() {
    let file = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: i}]}}";
    let pod = static_pod(file, "n1").unwrap();
    assert_eq!(
        (
            &pod.as_value()["metadata"]["name"],
            &pod.as_value()["metadata"]["namespace"],
            &pod.as_value()["spec"]["nodeName"]
        ),
        (&json!("p-n1"), &json!("default"), &json!("n1"))
    );
    assert_eq!(pod.metadata().uid(), static_pod(file, "n1").unwrap().metadata().uid());
    assert_ne!(pod.metadata().uid(), static_pod(file, "n2").unwrap().metadata().uid());
    let mirror = mirror(&pod, "u");
    assert!(is_mirror_of(&mirror, &pod) && is_mirror(&mirror) && !is_mirror(&pod));
    assert_eq!(mirror.as_value()["metadata"]["ownerReferences"][0]["uid"], "u");
    assert!(mirror.as_value()["metadata"].get("uid").is_none());
    assert_eq!(
        mirror.as_value()["metadata"]["annotations"]["kubernetes.io/config.mirror"],
        pod.as_value()["metadata"]["annotations"]["kubernetes.io/config.hash"]
    );
}

#[test]
fn reports_invalid_static_pod_manifests() {
    let refused = |text: &str, why: &str| {
        let error = static_pod(text, "n1").unwrap_err().to_string();
        assert!(error.starts_with(why), "{text}: {error}");
    };
    let pod = |spec: &str, why: &str| refused(&format!("{{kind: Pod, metadata: {{name: p}}, spec: {spec}}}"), why);
    refused("", r#"kind "" in a static pod manifest: only Pods are supported"#);
    refused("kind: Job", r#"kind "Job" in a static pod manifest: only Pods are supported"#);
    refused("kind: Pod", "the static pod manifest has no metadata.name");
    refused("kind: {", r#"yaml: line 1: unclosed bracket '{'"#);
    refused(
        "{kind: Pod, metadata: {name: P}, spec: {containers: [{name: c, image: i}]}}",
        "metadata.name: Invalid value: \"P-n1\"",
    );
    pod("text", r#"json: cannot unmarshal string into Go struct field Pod.spec of type v1.PodSpec"#);
    pod(
        "{tolerations: 5}",
        r#"json: cannot unmarshal number into Go struct field PodSpec.spec.tolerations of type []v1.Toleration"#,
    );
    pod("{containers: []}", "spec.containers: Required value");
}
