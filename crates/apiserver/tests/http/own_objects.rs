//! The objects that Mesh creates give way to a user's.

use api::kinds::service::SERVICE;
use api_json::{Value, json};
use auth::User;

use crate::authorization::grant;
use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{Protocol, TestRequest, check, http_request};

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

fn class(name: &str, provisioner: &str) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": name },
        "provisioner": provisioner,
    })
}

fn create(collection: &str, manifest: &Value) -> TestRequest {
    http_request(&format!("POST {collection}")).json(manifest)
}

fn server_side_apply(collection: &str, manifest: &Value) -> TestRequest {
    let request = http_request(&format!("PATCH {collection}/{}?fieldManager=test", api::meta::name(manifest)));
    request.with("content-type", "application/apply-patch+yaml").bytes(manifest.to_string())
}

fn client_side_apply(collection: &str, manifest: &Value) -> TestRequest {
    let mut patch = manifest.clone();
    patch["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"] = manifest.to_string().into();

    let request = http_request(&format!("PATCH {collection}/{}", api::meta::name(manifest)));
    request.with("content-type", "application/strategic-merge-patch+json").bytes(patch.to_string())
}

#[tokio::test]
async fn manifest_replaces_an_unchanged_object() {
    for write in [create, server_side_apply, client_side_apply] {
        let cluster = Cluster::new().await;
        let mut admin = cluster.admin(Protocol::H1).await;

        let replaced = check(&mut admin, write(CLASSES, &class("local", "a.test")), 201, "").await;
        assert!(replaced.header("warning").contains("built-in StorageClass local"));
        let stored = check(&mut admin, http_request(&format!("GET {CLASSES}/local")), 200, "a.test").await;
        assert!(!stored.text().contains("is-default-class") && stored.json()["volumeBindingMode"] == "Immediate");

        let again = admin.send(write(CLASSES, &class("local", "b.test"))).await;
        assert!(matches!(again.code, 409 | 422), "the user's object was replaced: {}", again.text());

        let runtime = json!({
            "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": { "name": "spin" }, "handler": "spin-v2",
        });
        check(&mut admin, write("/apis/node.k8s.io/v1/runtimeclasses", &runtime), 201, "spin-v2").await;

        let controller = User::new("controller", &["system:masters"]);
        let controller = cluster.server.client().as_user(controller, "kube-controller-manager");
        let mut service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "kube-scheduler" },
            "spec": { "clusterIP": "None", "ports": [{ "name": "metrics", "port": 10259 }] },
        });
        controller.create(&SERVICE, "kube-system", &service).await.unwrap();
        assert_eq!(controller.create(&SERVICE, "kube-system", &service).await.unwrap_err().code(), 409);

        service["spec"]["selector"] = json!({ "component": "kube-scheduler" });
        check(&mut admin, write("/api/v1/namespaces/kube-system/services", &service), 201, "SingleStack").await;
    }
}

#[tokio::test]
async fn object_stays_without_a_whole_manifest_or_the_permission_to_delete() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let manifest = class("local", "a.test");

    let rules = json!([{ "apiGroups": ["*"], "resources": ["storageclasses"], "verbs": ["create", "patch"] }]);
    grant(&mut admin, "jane", rules).await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;
    check(&mut jane, create(CLASSES, &manifest), 409, "already exists").await;
    check(&mut jane, server_side_apply(CLASSES, &manifest), 409, "conflict").await;

    let partial = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": "local" },
        "reclaimPolicy": "Retain",
    });
    check(&mut admin, server_side_apply(CLASSES, &partial), 409, "conflict").await;
    check(&mut admin, create(&format!("{CLASSES}?dryRun=All"), &manifest), 201, "a.test").await;

    check(&mut admin, http_request(&format!("GET {CLASSES}/local")), 200, "local.mesh.dev").await;
}

#[tokio::test]
async fn recreated_class_does_not_displace_the_users_default() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;

    let mut default = class("fast", "a.test");
    default["metadata"]["annotations"]["storageclass.kubernetes.io/is-default-class"] = "true".into();
    check(&mut admin, create(CLASSES, &default), 201, "").await;
    check(&mut admin, http_request(&format!("DELETE {CLASSES}/local")), 200, "is-default-class").await;

    cluster.server.bootstrap(&cluster.authority.pem()).await.unwrap();
    let local = check(&mut admin, http_request(&format!("GET {CLASSES}/local")), 200, "").await;
    assert!(!local.text().contains("is-default-class"));
}
