//! The hardened profile: each setting that it changes, with the profile on and off again.

use api_json::{Value, json};

use crate::cluster::{ClientIdentity, Cluster};
use crate::mock::apply;
use crate::wire::{Protocol, check, http_request};

fn pod(is_restricted: bool) -> Value {
    let context =
        json!({ "runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
    let container =
        json!({ "name": "c", "image": "i", "securityContext": if is_restricted { context } else { json!({}) } });
    json!({ "metadata": { "generateName": "p" }, "spec": { "containers": [container] } })
}

#[tokio::test]
async fn one_secret_hardens_the_defaults() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::with(|config| config.audit_log.directory = Some(directory.path().into())).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let mut anonymous = cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    let create = |path: &str, object: &Value| http_request(&format!("POST /api/v1/namespaces/{path}")).json(object);
    let service =
        json!({ "metadata": { "name": "s" }, "spec": { "ports": [{ "port": 80 }], "externalIPs": ["192.0.2.1"] } });

    check(&mut admin, apply("mesh-hardening", &json!({ "profile": "off" })), 422, "data[profile]").await;
    check(&mut admin, apply("mesh-hardening", &json!({ "profile": "cis\n" })), 201, "").await;
    check(&mut anonymous, http_request("GET /version"), 401, "").await;
    check(&mut anonymous, http_request("GET /livez"), 200, "").await;
    check(&mut admin, create("default/services", &service), 403, "external IPs").await;
    check(&mut admin, create("default/pods", &pod(false)), 403, "restricted:latest").await;
    check(&mut admin, create("kube-system/pods", &pod(false)), 201, "RuntimeDefault").await;
    check(&mut admin, create("default/pods", &pod(true)), 201, r#""automountServiceAccountToken":false"#).await;
    let logged = async {
        while !std::fs::read_to_string(directory.path().join("audit.log")).is_ok_and(|text| text.contains("services")) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), logged).await.expect("the rejected Service is audited");

    check(&mut admin, http_request("DELETE /api/v1/namespaces/kube-system/secrets/mesh-hardening"), 200, "").await;
    check(&mut anonymous, http_request("GET /version"), 200, "").await;
    check(&mut admin, create("default/services", &service), 201, "").await;
    check(&mut admin, create("default/pods", &pod(false)), 201, "kube-api-access").await;
}
