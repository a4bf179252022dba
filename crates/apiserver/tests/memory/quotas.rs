//! ResourceQuotas and LimitRanges.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::device_class::DEVICE_CLASS;
use api::kinds::limit_range::LIMIT_RANGE;
use api::kinds::pod::POD;
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::kinds::resource_quota::RESOURCE_QUOTA;
use api::kinds::service::SERVICE;
use api_json::{Value, json};
use apiserver::Client;
use futures::future::join_all;

use crate::cluster::cluster;

/// Creates a quota whose status shows zero usage.
async fn limit(admin: &Client, hard: Value) {
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": hard } });
    let mut quota = admin.create(&RESOURCE_QUOTA, "default", &quota).await.unwrap();
    let none = hard.as_object().unwrap().keys().map(|name| (name.clone(), json!("0"))).collect();
    quota["status"] = json!({ "hard": hard, "used": Value::Object(none) });
    admin.update(&RESOURCE_QUOTA, "status", &quota).await.unwrap();
}

async fn used(admin: &Client) -> Value {
    admin.get(&RESOURCE_QUOTA, "default", "q").await.unwrap()["status"]["used"].clone()
}

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

#[tokio::test]
async fn concurrent_clients_cannot_exceed_quota() {
    let (_server, admin) = cluster().await;
    limit(&admin, json!({ "configmaps": "10" })).await;
    let objects: Vec<Value> = (0..40).map(|number| named(&format!("c{number}"))).collect();
    let made = join_all(objects.iter().map(|object| admin.create(&CONFIG_MAP, "default", object))).await;
    let (fine, refused): (Vec<_>, Vec<_>) = made.into_iter().partition(Result::is_ok);
    assert_eq!((fine.len(), used(&admin).await), (10, json!({ "configmaps": "10" })));
    for error in refused.into_iter().map(Result::unwrap_err) {
        let expected_message =
            "exceeded quota: q, requested: configmaps=1, used: configmaps=10, limited: configmaps=10";
        assert!(error.code() == 403 && error.to_string().contains(expected_message), "{error}");
    }
}

#[tokio::test]
async fn quota_without_status_rejects() {
    let (_server, admin) = cluster().await;
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": { "configmaps": "1" } } });
    admin.create(&RESOURCE_QUOTA, "default", &quota).await.unwrap();
    let error = admin.create(&CONFIG_MAP, "default", &named("c")).await.unwrap_err();
    let expected_message = "configmaps \"c\" is forbidden: status unknown for quota: q, resources: configmaps";
    assert_eq!((error.code(), error.to_string().as_str()), (403, expected_message));
}

#[tokio::test]
async fn service_update_is_charged_for_new_node_ports() {
    let (_server, admin) = cluster().await;
    limit(&admin, json!({ "services": "2", "services.nodeports": "0" })).await;
    let service = json!({ "metadata": { "name": "s" }, "spec": { "ports": [{ "port": 80 }] } });
    let mut made = admin.create(&SERVICE, "default", &service).await.unwrap();
    assert_eq!(used(&admin).await, json!({ "services": "1", "services.nodeports": "0" }));
    made["spec"]["type"] = "NodePort".into();
    let error = admin.update(&SERVICE, "", &made).await.unwrap_err();
    assert!(error.to_string().contains("exceeded quota: q, requested: services.nodeports=1"), "{error}");
}

#[tokio::test]
async fn pod_that_gains_a_deadline_is_charged_to_terminating_quotas() {
    let (_server, admin) = cluster().await;
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": { "pods": "1" }, "scopes": ["Terminating"] } });
    let mut quota = admin.create(&RESOURCE_QUOTA, "default", &quota).await.unwrap();
    quota["status"] = json!({ "hard": { "pods": "1" }, "used": { "pods": "0" } });
    admin.update(&RESOURCE_QUOTA, "status", &quota).await.unwrap();
    for (name, code) in [("a", None), ("b", Some(403))] {
        let pod = json!({ "metadata": { "name": name }, "spec": { "containers": [{ "name": "c", "image": "a:1" }] } });
        let mut pod = admin.create(&POD, "default", &pod).await.unwrap();
        pod["spec"]["activeDeadlineSeconds"] = 60.into();
        assert_eq!(admin.update(&POD, "", &pod).await.err().map(|error| error.code()), code, "{name}");
        assert_eq!(used(&admin).await, json!({ "pods": "1" }));
    }
}

#[tokio::test]
async fn limit_range_sets_defaults_and_rejects() {
    let (_server, admin) = cluster().await;
    let item = json!({ "type": "Container", "max": { "cpu": "1" }, "defaultRequest": { "cpu": "100m" } });
    let range = json!({ "metadata": { "name": "r" }, "spec": { "limits": [item] } });
    let range = admin.create(&LIMIT_RANGE, "default", &range).await.unwrap();
    assert_eq!(range["spec"]["limits"][0]["default"], json!({ "cpu": "1" }));
    let pod = |resources: Value| json!({ "metadata": { "name": "p" }, "spec": { "containers": [{ "name": "c", "image": "a:1", "resources": resources }] } });
    let error = admin.create(&POD, "default", &pod(json!({ "limits": { "cpu": "2" } }))).await.unwrap_err();
    let expected_message = "pods \"p\" is forbidden: maximum cpu usage per Container is 1, but limit is 2";
    assert_eq!((error.code(), error.to_string().as_str()), (403, expected_message));
    let made = admin.create(&POD, "default", &pod(json!({}))).await.unwrap();
    let resources = &made["spec"]["containers"][0]["resources"];
    assert_eq!(*resources, json!({ "limits": { "cpu": "1" }, "requests": { "cpu": "100m" } }));
    assert_eq!(made["status"]["qosClass"], "Burstable");
}

#[tokio::test]
async fn device_claim_cannot_exceed_quota_on_extended_resource() {
    let (_server, admin) = cluster().await;
    limit(&admin, json!({ "requests.example.com/gpu": "1" })).await;
    let class = json!({ "metadata": { "name": "gpu" }, "spec": { "extendedResourceName": "example.com/gpu" } });
    admin.create(&DEVICE_CLASS, "", &class).await.unwrap();
    let requests = json!([{ "name": "r", "exactly": { "deviceClassName": "gpu" } }]);
    let claim = |name: &str| json!({ "metadata": { "name": name }, "spec": { "devices": { "requests": requests } } });
    admin.create(&RESOURCE_CLAIM, "default", &claim("first")).await.unwrap();
    let error = admin.create(&RESOURCE_CLAIM, "default", &claim("second")).await.unwrap_err();
    assert!(error.to_string().contains("exceeded quota: q, requested: requests.example.com/gpu=1"), "{error}");
}
