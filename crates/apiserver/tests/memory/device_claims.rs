//! Permissions for the parts of a ResourceClaim's status.

use api::kinds::rbac::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING};
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api_json::{Value, json};
use auth::User;

use crate::cluster::cluster;

fn allocation(admin_access: bool) -> Value {
    let result =
        json!({ "request": "r", "driver": "gpu.example.com", "pool": "p", "device": "d", "adminAccess": admin_access });
    let field = json!({ "key": "metadata.name", "operator": "In", "values": ["n1"] });
    json!({ "devices": { "results": [result] }, "nodeSelector": { "nodeSelectorTerms": [{ "matchFields": [field] }] } })
}

#[tokio::test]
async fn driver_may_only_report_on_its_devices_on_its_node() {
    let (server, admin) = cluster().await;
    let follower = tokio::spawn(async move { server.run_sync().await });
    let rules = json!([
        { "apiGroups": ["resource.k8s.io"], "resources": ["resourceclaims/status"], "verbs": ["update"] },
        { "apiGroups": ["resource.k8s.io"], "resources": ["resourceclaims/driver"], "verbs": ["associated-node:update"],
          "resourceNames": ["gpu.example.com"] },
    ]);
    admin.create(&CLUSTER_ROLE, "", &json!({ "metadata": { "name": "driver" }, "rules": rules })).await.unwrap();
    let binding = json!({
        "metadata": { "name": "driver" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "driver" },
        "subjects": [{ "kind": "ServiceAccount", "namespace": "default", "name": "driver" }],
    });
    admin.create(&CLUSTER_ROLE_BINDING, "", &binding).await.unwrap();
    let driver_on = |node: &str| {
        let mut user = User::service_account("default", "driver", "");
        user.extra.insert("authentication.kubernetes.io/node-name".into(), vec![node.into()]);
        admin.as_user(user, "driver")
    };
    let requests = json!([{ "name": "r", "exactly": { "deviceClassName": "gpu" } }]);
    let claim = json!({ "metadata": { "name": "c" }, "spec": { "devices": { "requests": requests } } });
    let claim = admin.create(&RESOURCE_CLAIM, "default", &claim).await.unwrap();
    let role_applies = async {
        while driver_on("n1").update(&RESOURCE_CLAIM, "status", &claim).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), role_applies).await.unwrap();
    let mut claim = admin.get(&RESOURCE_CLAIM, "default", "c").await.unwrap();

    claim["status"] = json!({ "allocation": allocation(true) });
    let error = admin.update(&RESOURCE_CLAIM, "status", &claim).await.unwrap_err();
    assert!(error.to_string().contains("results[0].adminAccess: Forbidden"), "{error}");
    claim["status"] = json!({ "allocation": allocation(false) });
    let error = driver_on("n1").update(&RESOURCE_CLAIM, "status", &claim).await.unwrap_err();
    assert!(error.to_string().contains(r#"requires resource="resourceclaims/binding", verb="update""#), "{error}");
    let mut claim = admin.update(&RESOURCE_CLAIM, "status", &claim).await.unwrap();

    claim["status"]["devices"] = json!([{ "driver": "gpu.example.com", "pool": "p", "device": "d" }]);
    let error = driver_on("n2").update(&RESOURCE_CLAIM, "status", &claim).await.unwrap_err();
    assert!(error.to_string().contains(r#"verb="[arbitrary-node:update]""#), "{error}");
    driver_on("n1").update(&RESOURCE_CLAIM, "status", &claim).await.unwrap();
    follower.abort();
}
