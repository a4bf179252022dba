//! Tests of quota usage and enforcement.

use super::*;
use crate::kinds::device_class::DEVICE_CLASS;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

#[derive(Default)]
struct Objects(Vec<(&'static Kind, Value)>);

impl Lookup for Objects {
    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.list(kind, namespace).into_iter().find(|object| meta::name(object) == name)
    }

    fn list(&self, kind: &Kind, namespace: &str) -> Vec<Arc<Value>> {
        let found = self.0.iter().filter(|(of, object)| same(of, kind) && meta::namespace(object) == namespace);
        found.map(|(_, object)| Arc::new(object.clone())).collect()
    }
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({ "spec": { "containers": [{ "name": "c", "resources": { "requests": requests, "limits": limits } }] } })
}

fn quota(hard: Value, used: Value) -> Value {
    json!({ "metadata": { "name": "q" }, "spec": { "hard": hard }, "status": { "hard": hard, "used": used } })
}

fn check(quota: &Value, kind: &Kind, object: &Value, expect: Result<Value, &str>) {
    let charged = charge(&Objects::default(), quota, kind, None, object, NOW);
    let charged = charged.map(|changed| changed.map_or(Value::Null, |quota| quota["status"]["used"].clone()));
    assert_eq!(charged, expect.map_err(Into::into), "{quota}");
}

#[test]
fn pods_count_their_requests() {
    let two = json!({ "cpu": "200m", "memory": "1Gi", "example.com/gpu": "1" });
    let used = usage(&POD, &pod(two, json!({ "cpu": "1" })), NOW);
    let expect = json!({
        "count/pods": "1", "pods": "1", "cpu": "200m", "requests.cpu": "200m", "memory": "1Gi", "requests.memory": "1Gi",
        "requests.example.com/gpu": "1", "limits.cpu": "1",
    });
    assert_eq!(to_json(&used), expect);
}

#[test]
fn pod_level_resources_override_containers_and_overhead_adds() {
    let mut whole = pod(json!({ "cpu": "200m", "ephemeral-storage": "1Gi" }), json!({}));
    whole["spec"]["resources"] = json!({ "requests": { "cpu": "2" }, "limits": { "memory": "1Gi" } });
    whole["spec"]["overhead"] = json!({ "cpu": "100m", "memory": "1Gi" });

    let used = to_json(&usage(&POD, &whole, NOW));
    let found = ["requests.cpu", "requests.memory", "requests.ephemeral-storage", "limits.memory", "limits.cpu"]
        .map(|name| used[name].clone());
    assert_eq!(found, [json!("2100m"), json!("1Gi"), json!("1Gi"), json!("2Gi"), Value::Null]);

    let limited = quota(json!({ "limits.cpu": "1" }), json!({ "limits.cpu": "0" }));
    check(&limited, &POD, &whole, Ok(Value::Null));
}

#[test]
fn kinds_use_upstream_resource_names() {
    use crate::kinds::event::CORE_EVENT;
    use crate::kinds::ingress::INGRESS;

    let names = |kind: &Kind| {
        let all = ["configmaps", "replicationcontrollers", "resourcequotas", "secrets", "events", "ingresses"];
        let counted = [format!("count/{}", kind.group_resource())];
        let all = all.into_iter().chain(counted.iter().map(String::as_str));
        all.filter(|name| tracks(kind, name)).map(str::to_owned).collect::<Vec<_>>().join(" ")
    };

    assert_eq!(names(&CONFIG_MAP), "configmaps count/configmaps");
    assert_eq!(names(&REPLICATION_CONTROLLER), "replicationcontrollers count/replicationcontrollers");
    assert_eq!(names(&RESOURCE_QUOTA), "resourcequotas count/resourcequotas");
    assert_eq!(names(&SECRET), "secrets count/secrets");
    assert_eq!(names(&INGRESS), "count/ingresses.networking.k8s.io");
    assert_eq!(names(&CORE_EVENT), "");

    let one = json!({ "replicationcontrollers": "1" });
    let full = "exceeded quota: q, requested: replicationcontrollers=1, used: replicationcontrollers=1, limited: replicationcontrollers=1";
    check(
        &quota(one.clone(), json!({ "replicationcontrollers": "0" })),
        &REPLICATION_CONTROLLER,
        &json!({}),
        Ok(one.clone()),
    );
    check(&quota(one.clone(), one), &REPLICATION_CONTROLLER, &json!({}), Err(full));
}

#[test]
fn terminated_pods_count_only_as_objects() {
    let mut ended = pod(json!({}), json!({}));
    ended["status"] = json!({ "phase": "Succeeded" });
    assert_eq!(to_json(&usage(&POD, &ended, NOW)), json!({ "count/pods": "1" }));

    let mut late = pod(json!({}), json!({}));
    late["metadata"] = json!({ "deletionTimestamp": "1970-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30 });
    assert!(usage(&POD, &late, NOW).contains_key("pods"));
    let after = NOW.checked_add(Span::new().seconds(30)).unwrap();
    assert!(!usage(&POD, &late, after).contains_key("pods"));
}

#[test]
fn services_count_their_ports() {
    let service = |spec: Value| to_json(&usage(&SERVICE, &json!({ "spec": spec }), NOW));
    let plain = service(json!({ "type": "ClusterIP", "ports": [{}] }));
    assert_eq!(plain, json!({ "count/services": "1", "services": "1" }));

    let open = service(json!({ "type": "NodePort", "ports": [{}, {}] }));
    assert_eq!(open["services.nodeports"], "2");

    let balanced =
        json!({ "type": "LoadBalancer", "ports": [{ "nodePort": 30000 }, {}], "allocateLoadBalancerNodePorts": false });
    assert_eq!(service(balanced)["services.nodeports"], "1");
}

#[test]
fn charges_objects_that_fit() {
    let full = "exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2";
    let plain = pod(json!({}), json!({}));
    check(&quota(json!({ "pods": "2" }), json!({ "pods": "1" })), &POD, &plain, Ok(json!({ "pods": "2" })));
    check(&quota(json!({ "pods": "2" }), json!({ "pods": "2" })), &POD, &plain, Err(full));
    check(&quota(json!({ "secrets": "0" }), json!({ "secrets": "0" })), &POD, &plain, Ok(Value::Null));

    let counted = quota(json!({ "count/deployments.apps": "1" }), json!({ "count/deployments.apps": "0" }));
    let deployment = &crate::kinds::deployment::DEPLOYMENT;
    check(&counted, deployment, &json!({}), Ok(json!({ "count/deployments.apps": "1" })));
}

#[test]
fn limited_resources_must_be_specified() {
    let limited = quota(json!({ "limits.cpu": "1", "cpu": "1" }), json!({ "limits.cpu": "0", "cpu": "0" }));
    let why = "failed quota: q: must specify cpu for: c; limits.cpu for: c";
    check(&limited, &POD, &pod(json!({}), json!({})), Err(why));
    let fits = Ok(json!({ "limits.cpu": "1", "cpu": "500m" }));
    check(&limited, &POD, &pod(json!({ "cpu": "500m" }), json!({ "cpu": "1" })), fits);
}

#[test]
fn quota_without_status_rejects_tracked_objects() {
    let fresh = json!({ "metadata": { "name": "q" }, "spec": { "hard": { "pods": "1", "configmaps": "1" } } });
    let why = "status unknown for quota: q, resources: pods";
    check(&fresh, &POD, &pod(json!({}), json!({})), Err(why));
    check(&fresh, &SECRET, &json!({}), Ok(Value::Null));
}

#[test]
fn scopes_select_pods() {
    let scoped = |scope: &str| {
        let mut scoped = quota(json!({ "pods": "0" }), json!({ "pods": "0" }));
        scoped["spec"]["scopes"] = json!([scope]);
        scoped
    };

    let best = pod(json!({}), json!({}));
    let over = "exceeded quota: q, requested: pods=1, used: pods=0, limited: pods=0";
    check(&scoped("BestEffort"), &POD, &best, Err(over));
    check(&scoped("NotBestEffort"), &POD, &best, Ok(Value::Null));
    check(&scoped("Terminating"), &POD, &best, Ok(Value::Null));
    check(&scoped("NotTerminating"), &POD, &best, Err(over));
    check(&scoped("PriorityClass"), &POD, &best, Ok(Value::Null));
}

#[test]
fn update_charges_only_the_increase() {
    let limited = quota(json!({ "requests.cpu": "1" }), json!({ "requests.cpu": "600m" }));
    let of = |cpu: &str| pod(json!({ "cpu": cpu }), json!({}));

    let grown = charge(&Objects::default(), &limited, &POD, Some(&of("600m")), &of("900m"), NOW).unwrap().unwrap();
    assert_eq!(grown["status"]["used"], json!({ "requests.cpu": "900m" }));
    assert_eq!(charge(&Objects::default(), &limited, &POD, Some(&of("600m")), &of("100m"), NOW), Ok(None));
    assert!(charge(&Objects::default(), &limited, &POD, Some(&of("600m")), &of("1100m"), NOW).is_err());
}

#[test]
fn claims_count_in_total_and_per_class() {
    let claim = |class: &str, storage: &str| json!({ "spec": { "storageClassName": class, "resources": { "requests": { "storage": storage } } } });
    let used = |claim: Value| to_json(&usage(&PERSISTENT_VOLUME_CLAIM, &claim, NOW));
    let plain =
        json!({ "count/persistentvolumeclaims": "1", "persistentvolumeclaims": "1", "requests.storage": "1Gi" });
    assert_eq!(used(claim("", "1Gi")), plain);

    let mut given = claim("gold", "1Gi");
    given["status"] = json!({ "allocatedResources": { "storage": "2Gi" } });
    let count = "gold.storageclass.storage.k8s.io/persistentvolumeclaims";
    let size = "gold.storageclass.storage.k8s.io/requests.storage";
    let expect = json!({
        "count/persistentvolumeclaims": "1", "persistentvolumeclaims": "1", "requests.storage": "2Gi", count: "1", size: "2Gi",
    });
    assert_eq!(used(given), expect);
    assert_eq!(used(claim("", "1500m"))["requests.storage"], "2");

    let limited = quota(json!({ size: "1Gi" }), json!({ size: "0" }));
    let why = format!("exceeded quota: q, requested: {size}=2Gi, used: {size}=0, limited: {size}=1Gi");
    check(&limited, &PERSISTENT_VOLUME_CLAIM, &claim("gold", "2Gi"), Err(&why));
    check(&limited, &PERSISTENT_VOLUME_CLAIM, &claim("gold", "1Gi"), Ok(json!({ size: "1Gi" })));
    check(&limited, &PERSISTENT_VOLUME_CLAIM, &claim("iron", "2Gi"), Ok(Value::Null));
}

#[test]
fn attributes_class_scope_selects_claims() {
    let mut scoped = quota(json!({ "persistentvolumeclaims": "0" }), json!({ "persistentvolumeclaims": "0" }));
    scoped["spec"]["scopeSelector"] =
        json!({ "matchExpressions": [{ "scopeName": "VolumeAttributesClass", "operator": "In", "values": ["fast"] }] });
    let claim = |class: &str, current: &str| {
        let status = json!({ "currentVolumeAttributesClassName": current });
        json!({ "spec": { "volumeAttributesClassName": class }, "status": status })
    };

    let over = "exceeded quota: q, requested: persistentvolumeclaims=1, used: persistentvolumeclaims=0, limited: persistentvolumeclaims=0";
    check(&scoped, &PERSISTENT_VOLUME_CLAIM, &claim("fast", ""), Err(over));
    check(&scoped, &PERSISTENT_VOLUME_CLAIM, &claim("slow", "fast"), Err(over));
    check(&scoped, &PERSISTENT_VOLUME_CLAIM, &claim("slow", ""), Ok(Value::Null));
    check(&scoped, &POD, &pod(json!({}), json!({})), Ok(Value::Null));
}

#[test]
fn device_claims_count_under_both_class_names() {
    let exactly = json!({ "exactly": { "deviceClassName": "gpu", "count": 2 } });
    let either = json!({ "firstAvailable": [
        { "deviceClassName": "gpu", "count": 3 }, { "deviceClassName": "gpu", "count": 1 },
        { "deviceClassName": "nic", "allocationMode": "All" },
    ] });
    let claim = json!({ "spec": { "devices": { "requests": [exactly, either] } } });

    let used = usage(&RESOURCE_CLAIM, &claim, Timestamp::MIN);
    for (class, count) in [("gpu", "5"), ("nic", "32")] {
        let names = [
            format!("{class}.deviceclass.resource.k8s.io/devices"),
            format!("requests.deviceclass.resource.kubernetes.io/{class}"),
        ];
        for name in names {
            assert!(tracks(&RESOURCE_CLAIM, &name) && !tracks(&POD, &name), "{name}");
            assert_eq!(used[&name].to_string(), count, "{name}");
        }
    }
}

#[test]
fn device_claims_count_toward_extended_resource_unless_their_pod_does() {
    const GPU: &str = "requests.example.com/gpu";
    let class = json!({ "metadata": { "name": "gpu" }, "spec": { "extendedResourceName": "example.com/gpu" } });
    let claim = |name: &str, uid: &str, generated: &str| {
        let owner = json!({ "kind": "Pod", "name": "p", "uid": uid, "controller": true });
        let metadata =
            json!({ "name": name, "annotations": { GENERATED_CLAIM: generated }, "ownerReferences": [owner] });
        let requests = ["gpu", "nic"].map(|class| json!({ "exactly": { "deviceClassName": class, "count": 3 } }));
        json!({ "metadata": metadata, "spec": { "devices": { "requests": requests } } })
    };
    let used = |claim: Value, status: Value, other: Option<Value>| {
        let mut owner = pod(json!({ "example.com/gpu": "2" }), json!({}));
        (owner["metadata"], owner["status"]) = (json!({ "name": "p", "uid": "u" }), status);
        let mut objects = vec![(&DEVICE_CLASS, class.clone()), (&POD, owner), (&RESOURCE_CLAIM, claim.clone())];
        objects.extend(other.map(|other| (&RESOURCE_CLAIM, other)));
        total_usage(&Objects(objects), &RESOURCE_CLAIM, &claim, NOW)[GPU].to_string()
    };

    let recorded = |name: &str| json!({ "extendedResourceClaimStatus": { "resourceClaimName": name } });
    let generated = || claim("c", "u", "true");
    let second = || Some(claim("d", "u", "true"));

    assert!(tracks(&RESOURCE_CLAIM, GPU) && !tracks(&RESOURCE_CLAIM, "requests.hugepages-2Mi"));
    assert_eq!(used(generated(), json!({}), None), "1");
    assert_eq!(used(generated(), recorded("c"), second()), "1");
    assert_eq!(used(generated(), recorded("d"), None), "3");
    assert_eq!(used(generated(), json!({}), second()), "3");
    assert_eq!(used(generated(), json!({ "phase": "Succeeded" }), None), "3");
    assert_eq!(used(claim("c", "u", "false"), json!({}), None), "3");
    assert_eq!(used(claim("c", "earlier pod", "true"), json!({}), None), "3");
}
