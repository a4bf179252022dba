//! The marks and denials that keep a tenant from redirecting other namespaces' traffic.

use api::kinds::Kind;
use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::endpoints::ENDPOINTS;
use api::kinds::ingress::INGRESS;
use api::kinds::node::NODE;
use api::kinds::rbac::{ROLE, ROLE_BINDING};
use api::kinds::service::SERVICE;
use api_json::{Value, json};
use apiserver::client::PatchType::MergePatch;
use apiserver::{ApiError, ApiServer, Client};
use auth::User;
use auth::exposure::{PUBLIC, RESTRICTED, is_private, is_restricted};

use crate::cluster::cluster;

const NODE_IP: &str = "192.0.2.1";

/// Returns the server, an administrator, and a tenant of the namespace `default`.
async fn start() -> (ApiServer, Client, Client) {
    let (server, admin) = cluster().await;
    let syncing = server.clone();
    tokio::spawn(async move { syncing.run_sync().await });
    server.ready().await;

    let status = json!({ "addresses": [{ "type": "InternalIP", "address": NODE_IP }] });
    admin.create(&NODE, "", &json!({ "metadata": { "name": "n" }, "status": status })).await.unwrap();

    let resources = ["services", "ingresses", "endpoints", "endpointslices"];
    let role = json!({ "rules": [{ "apiGroups": ["*"], "resources": resources, "verbs": ["*"] }] });
    let binding = json!({ "roleRef": { "kind": "Role", "name": "a" }, "subjects": [{ "kind": "User", "name": "ed" }] });
    create(&admin, &ROLE, role).await.unwrap();
    create(&admin, &ROLE_BINDING, binding).await.unwrap();

    let tenant = server.client().as_user(User::new("ed", &[]), "test");
    (server, admin, tenant)
}

/// Creates the object `default/a`.
async fn create(client: &Client, kind: &Kind, mut object: Value) -> Result<Value, ApiError> {
    object["metadata"]["name"] = "a".into();
    client.create(kind, "default", &object).await
}

async fn patch(client: &Client, patch: Value) -> Result<Value, ApiError> {
    client.patch(&SERVICE, "default", "a", "", &patch, MergePatch).await
}

fn load_balancer(port: u16) -> Value {
    json!({ "spec": { "type": "LoadBalancer", "ports": [{ "port": port }] } })
}

async fn create_on_node(admin: &Client, port: u16) {
    create(admin, &SERVICE, load_balancer(port)).await.unwrap();
    let status = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": NODE_IP }] } } });
    admin.patch(&SERVICE, "default", "a", "status", &status, MergePatch).await.unwrap();
}

#[tokio::test]
async fn only_an_administrator_removes_the_mark() {
    let (_server, admin, tenant) = start().await;
    let plain = create(&tenant, &SERVICE, json!({ "spec": { "ports": [{ "port": 80 }] } })).await.unwrap();
    assert!(!is_restricted(&plain));

    let unmark = json!({ "metadata": { "annotations": { RESTRICTED: null } } });
    let label = |value: &str| json!({ "metadata": { "labels": { "version": value } } });
    for (author, change, expected) in [
        (&tenant, load_balancer(80), true),
        (&tenant, unmark.clone(), true),
        (&admin, label("1"), true),
        (&admin, unmark, false),
        (&tenant, label("2"), false),
        (&admin, load_balancer(443), false),
        (&tenant, json!({ "spec": { "type": "ExternalName", "externalName": "a.test" } }), true),
    ] {
        assert_eq!(is_restricted(&patch(author, change.clone()).await.unwrap()), expected, "{change}");
    }
}

#[tokio::test]
async fn tenant_cannot_redirect_an_approved_service() {
    let (_server, admin, tenant) = start().await;
    create_on_node(&admin, 80).await;

    for spec in [
        json!({ "selector": { "app": "other" } }),
        json!({ "ports": [{ "port": 443 }] }),
        json!({ "ports": [{ "port": 80, "targetPort": 81 }] }),
        json!({ "ports": [{ "port": 81 }], "externalIPs": ["192.0.2.9"] }),
    ] {
        let error = patch(&tenant, json!({ "spec": spec })).await.unwrap_err();
        assert!(error.to_string().contains("only an administrator"), "{error}");
    }
}

#[tokio::test]
async fn new_port_is_not_served_on_addresses_that_were_assigned_for_another() {
    let (_server, admin, tenant) = start().await;
    create_on_node(&admin, 8080).await;

    let edited = patch(&tenant, load_balancer(80)).await.unwrap();
    assert!(is_restricted(&edited));
    assert_eq!(edited["status"]["loadBalancer"], json!({}));
}

#[tokio::test]
async fn administrators_edit_takes_no_port_from_another_service() {
    for (port, other_address, keeps_address) in
        [(8100, NODE_IP, false), (8101, NODE_IP, true), (8100, "192.0.2.9", true)]
    {
        let (_server, admin, _) = start().await;
        create_on_node(&admin, 8000).await;

        let mut other = load_balancer(8100);
        other["metadata"]["name"] = "b".into();
        admin.create(&SERVICE, "default", &other).await.unwrap();
        let status = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": other_address }] } } });
        admin.patch(&SERVICE, "default", "b", "status", &status, MergePatch).await.unwrap();

        let edited = patch(&admin, load_balancer(port)).await.unwrap();
        assert_eq!(edited["status"]["loadBalancer"] != json!({}), keeps_address, "{port} {other_address}");
    }
}

#[tokio::test]
async fn controller_lends_no_authority_to_a_deleted_gateway() {
    let (_server, admin, _) = start().await;
    let mut service = load_balancer(80);
    service["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "name": "a", "uid": "u" }]);

    assert!(is_restricted(&create(&admin, &SERVICE, service).await.unwrap()));
}

#[tokio::test]
async fn ingress_is_marked_only_if_it_chooses_a_server() {
    for (port, annotations, expected) in [
        (80, json!({}), false),
        (30080, json!({}), true),
        (80, json!({ "nginx.ingress.kubernetes.io/auth-url": "http://a.test" }), true),
    ] {
        let (_server, admin, tenant) = start().await;
        let alias = json!({ "spec": { "type": "ExternalName", "externalName": NODE_IP, "ports": [{ "port": 80 }] } });
        create(&admin, &SERVICE, alias).await.unwrap();

        let backend = json!({ "service": { "name": "a", "port": { "number": port } } });
        let ingress = json!({ "metadata": { "annotations": annotations }, "spec": { "defaultBackend": backend } });
        assert_eq!(is_restricted(&create(&tenant, &INGRESS, ingress).await.unwrap()), expected, "{port}");
    }
}

#[tokio::test]
async fn tenants_endpoints_cannot_name_a_node() {
    let (_server, admin, tenant) = start().await;
    let endpoints = |ip: &str| json!({ "subsets": [{ "addresses": [{ "ip": ip }], "ports": [{ "port": 80 }] }] });
    let slice = json!({ "addressType": "IPv4", "endpoints": [{ "addresses": [NODE_IP] }] });

    for (kind, object) in [(&ENDPOINTS, endpoints(NODE_IP)), (&ENDPOINT_SLICE, slice.clone())] {
        let error = create(&tenant, kind, object).await.unwrap_err();
        assert!(error.to_string().contains("belongs to the cluster"), "{error}");
    }

    create(&tenant, &ENDPOINTS, endpoints("192.0.2.9")).await.unwrap();
    create(&admin, &ENDPOINT_SLICE, slice).await.unwrap();
}

#[tokio::test]
async fn removing_the_label_does_not_publish_a_service() {
    let (_server, admin, _) = start().await;
    let label = |value: Value| json!({ "metadata": { "labels": { PUBLIC: value } } });
    assert!(!is_private(&create(&admin, &SERVICE, load_balancer(5432)).await.unwrap()));

    patch(&admin, label("yes".into())).await.unwrap_err();
    patch(&admin, label("false".into())).await.unwrap();
    assert!(is_private(&patch(&admin, label(Value::Null)).await.unwrap()));
}
