//! Pod security admission as seen by clients.

use api_json::{Value, json};
use auth::pod_security::{IMPORT_USER, Level};
use auth::user::MASTERS;

use crate::cluster::Cluster;
use crate::wire::{Connection, Protocol, TestResponse, check, http_request};

const LEVEL: &str = "pod-security.kubernetes.io/enforce";

fn spec(name: &str) -> Value {
    json!({ "containers": [{ "name": name, "image": "i", "securityContext": { "privileged": true } }] })
}

fn deployment(name: &str) -> Value {
    let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": spec("c") });
    json!({ "metadata": { "name": name }, "spec": { "selector": { "matchLabels": { "a": "b" } }, "template": template } })
}

/// Creates a namespace with these labels, and the default ServiceAccount that its controller would create.
async fn namespace(admin: &mut Connection, name: &str, labels: Value) {
    let object = json!({ "metadata": { "name": name, "labels": labels } });
    check(admin, http_request("POST /api/v1/namespaces").json(&object), 201, "").await;
    let account = json!({ "metadata": { "name": "default" } });
    check(admin, http_request(&format!("POST /api/v1/namespaces/{name}/serviceaccounts")).json(&account), 201, "")
        .await;
}

fn warnings(reply: &TestResponse) -> Vec<String> {
    let all = reply.headers.get_all("warning").iter().map(|one| one.to_str().unwrap().replace('\\', ""));
    all.collect()
}

async fn label(admin: &mut Connection, name: &str, level: &str, code: u16, expect: &str) -> Vec<String> {
    let patch = json!({ "metadata": { "labels": { LEVEL: level } } });
    let patch = http_request(&format!("PATCH /api/v1/namespaces/{name}")).json(&patch);
    warnings(&check(admin, patch.with("content-type", "application/merge-patch+json"), code, expect).await)
}

#[tokio::test]
async fn rejects_pods_and_warns_about_workloads() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    namespace(&mut admin, "strict", json!({ LEVEL: "baseline" })).await;
    let pod = |name: &str| json!({ "metadata": { "name": name }, "spec": spec("c") });
    let pods = |namespace: &str| http_request(&format!("POST /api/v1/namespaces/{namespace}/pods"));
    let why = r#"pods \"p\" is forbidden: violates PodSecurity \"baseline:latest\": privileged (container \"c\" must not set securityContext.privileged=true)"#;
    check(&mut admin, pods("strict").json(&pod("p")), 403, why).await;
    let made = http_request("POST /apis/apps/v1/namespaces/strict/deployments").json(&deployment("d"));
    let would = r#"299 - "would violate PodSecurity "baseline:latest": privileged (container "c" must not set securityContext.privileged=true)""#;
    assert_eq!(warnings(&check(&mut admin, made, 201, "").await), [would]);

    namespace(&mut admin, "free", json!({})).await;
    for name in ["b", "a"] {
        assert!(warnings(&check(&mut admin, pods("free").json(&pod(name)), 201, "").await).is_empty());
    }
    assert_eq!(
        label(&mut admin, "free", "baseline", 200, "").await,
        [
            r#"299 - "existing pods in namespace "free" violate the new PodSecurity enforce level "baseline:latest"""#,
            r#"299 - "a (and 1 other pod): privileged""#,
        ]
    );
    assert!(label(&mut admin, "free", "baseline", 200, "").await.is_empty());
    let wrong = r#"metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"x\": must be one of privileged, baseline, restricted"#;
    label(&mut admin, "free", "x", 422, wrong).await;
    let counted = r#"pod_security_evaluations_total{decision="deny",mode="enforce",policy_level="baseline",policy_version="latest",request_operation="create",resource="pod",subresource=""} 1"#;
    check(&mut admin, http_request("GET /metrics"), 200, counted).await;
}

#[tokio::test]
async fn cluster_default_applies_to_unlabeled_namespaces() {
    let set = json!({ "defaults": { "enforce": "baseline" }, "exemptions": { "namespaces": ["free"] } });
    let cluster = Cluster::with(|config| config.pod_security = api_json::from_value(set).unwrap()).await;
    let mut admin = cluster.admin(Protocol::H2).await;
    for (name, labels, code) in
        [("plain", json!({}), 403), ("own", json!({ LEVEL: "privileged" }), 201), ("free", json!({}), 201)]
    {
        namespace(&mut admin, name, labels).await;
        let pod = json!({ "metadata": { "name": "p" }, "spec": spec("c") });
        check(&mut admin, http_request(&format!("POST /api/v1/namespaces/{name}/pods")).json(&pod), code, "").await;
    }
}

#[tokio::test]
async fn import_is_exempt_only_as_an_administrator() {
    let cluster = Cluster::with(|config| config.pod_security.defaults.enforce = Level::Restricted).await;
    let mut admin = cluster.admin(Protocol::H2).await;
    namespace(&mut admin, "shop", json!({})).await;

    let binding = json!({
        "metadata": { "name": "developers" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "developers" }],
    });
    let bind = http_request("POST /apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings").json(&binding);
    check(&mut admin, bind, 201, "").await;

    let cases = [
        (IMPORT_USER, "developers", 403, "violates PodSecurity"),
        ("ann", MASTERS, 403, "violates PodSecurity"),
        (IMPORT_USER, MASTERS, 201, ""),
    ];
    for (user, group, code, message) in cases {
        let create = http_request("POST /api/v1/namespaces/shop/pods")
            .json(&json!({ "metadata": { "name": "p" }, "spec": spec("c") }))
            .with("impersonate-user", user)
            .with("impersonate-group", group);
        check(&mut admin, create, code, message).await;
    }
}
