//! The permissions to choose backup targets and hooks, and the audit record of a hook.

use api::kinds::node::{BACKUP_TARGET, NODE};
use api::kinds::pod::POD;
use api::meta;
use api_json::{Value, json};
use apiserver::client::PatchType;
use auth::User;
use auth::backup_hook::{POST, PRE};

use crate::authorization::grant;
use crate::cluster::Cluster;
use crate::mock::apply;
use crate::wire::{Protocol, check, http_request};

const PODS: &str = "/api/v1/namespaces/default/pods";

fn pod_with_hook() -> Value {
    json!({
        "metadata": { "name": "db", "annotations": { PRE: "sync" } },
        "spec": { "containers": [{ "name": "c", "image": "i" }] },
    })
}

#[tokio::test]
async fn changing_a_hook_needs_exec_on_every_route() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let resources = ["pods", "pods/status", "pods/ephemeralcontainers", "pods/binding", "bindings"];
    let write = json!({ "apiGroups": [""], "resources": resources, "verbs": ["*"] });
    let exec = json!({ "apiGroups": [""], "resources": ["pods/exec"], "verbs": ["create"], "resourceNames": ["db"] });
    grant(&mut admin, "ed", json!([write])).await;
    grant(&mut admin, "ann", json!([write, exec])).await;

    let create = http_request(&format!("POST {PODS}")).json(&pod_with_hook());
    check(&mut admin, create.with("impersonate-user", "ed"), 201, "").await;

    let annotate = |user: &str, route: &str, annotations: Value| {
        http_request(&format!("PATCH {PODS}/{route}"))
            .json(&json!({ "metadata": { "annotations": annotations } }))
            .with("content-type", "application/merge-patch+json")
            .with("impersonate-user", user)
    };
    for route in ["db", "db?dryRun=All", "db/status"] {
        check(&mut admin, annotate("ed", route, json!({ POST: route })), 403, "pods/exec").await;
        check(&mut admin, annotate("ed", route, json!({ "note": route })), 200, "").await;
        check(&mut admin, annotate("ann", route, json!({ POST: route })), 200, "").await;
    }

    // This route cannot change annotations at all.
    let ignored = check(&mut admin, annotate("ed", "db/ephemeralcontainers", json!({ POST: "id" })), 200, "").await;
    assert_eq!(ignored.json()["metadata"]["annotations"][POST], "db/status");

    let binding = json!({ "metadata": { "name": "db", "annotations": { PRE: "id" } }, "target": { "name": "n1" } });
    for route in ["pods/db/binding", "bindings"] {
        let bind = http_request(&format!("POST /api/v1/namespaces/default/{route}")).json(&binding);
        check(&mut admin, bind.with("impersonate-user", "ed"), 403, "pods/exec").await;
    }
}

#[tokio::test]
async fn hook_of_an_own_pod_is_audited_as_an_exec() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::with(|config| config.audit_log.directory = Some(directory.path().into())).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let policy = json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived", "ResponseComplete"],
        "rules": [{ "level": "Metadata", "resources": [{ "resources": ["pods/exec"] }] }],
    });
    check(&mut admin, apply("mesh-audit", &json!({ "policy.yaml": policy.to_string() })), 201, "").await;

    let mut pod = pod_with_hook();
    pod["spec"]["nodeName"] = "n1".into();
    check(&mut admin, http_request(&format!("POST {PODS}")).json(&pod), 201, "").await;

    let report = json!({ "hook": PRE, "container": "c", "command": ["sh", "a&b"] });
    for (node, expected) in [("n2", Some(404)), ("n1", None)] {
        let kubelet = cluster.server.client().as_user(User::node(node), "kubelet");
        let result = kubelet.create_subresource(&POD, "default", "db", "exec", &report).await;
        assert_eq!(result.err().map(|error| error.code()), expected);
    }

    cluster.stop.cancel();
    cluster.running.await.unwrap();
    let event: Value = serde_json::from_slice(&std::fs::read(directory.path().join("audit.log")).unwrap()).unwrap();
    assert_eq!(event["requestURI"], format!("{PODS}/db/exec?container=c&command=sh&command=a%26b").as_str());
    assert_eq!(event["user"]["username"], "system:node:n1");
    assert_eq!(event["annotations"]["local.mesh.dev/backup-hook"], PRE);
}

#[tokio::test]
async fn kubelet_update_succeeds_without_changing_the_backup_target() {
    let cluster = Cluster::new().await;
    let admin = cluster.server.client().as_user(User::new("admin", &["system:masters"]), "test");
    let kubelet = admin.as_user(User::node("n1"), "kubelet");
    admin.create(&NODE, "", &json!({ "metadata": { "name": "n1" } })).await.unwrap();

    let label = |value: Option<&str>| json!({ "metadata": { "labels": { BACKUP_TARGET: value, "disk": "ssd" } } });
    for (stored, requested) in [(None, Some("true")), (Some("false"), Some("true")), (Some("false"), None)] {
        admin.patch(&NODE, "", "n1", "", &label(stored), PatchType::MergePatch).await.unwrap();

        for route in ["", "status"] {
            let node = kubelet.patch(&NODE, "", "n1", route, &label(requested), PatchType::MergePatch).await.unwrap();
            assert_eq!(meta::label(&node, BACKUP_TARGET), stored);
        }
    }
}
