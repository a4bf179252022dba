//! An aggregated API that is served by a pod.

use api_json::{Value, json};
use auth::User;

use crate::cluster::ClientIdentity;
use crate::proxy;
use crate::wire::{Connection, Protocol, check, http_request};

pub(crate) const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";

/// Waits until the `Available` condition has `status`, and returns its message.
pub(crate) async fn wait(admin: &mut Connection, name: &str, status: &str) -> String {
    loop {
        let one = check(admin, http_request(&format!("GET {SERVICES}/{name}")), 200, name).await.json();
        let condition = &one["status"]["conditions"][0];
        if condition["status"] == status {
            return condition["message"].as_str().unwrap().to_owned();
        }
        tokio::task::yield_now().await;
    }
}

/// Returns an APIService for `example.com/v1` that the Service `name` serves.
pub(crate) fn service(name: &str) -> Value {
    json!({
        "metadata": { "name": "v1.example.com" },
        "spec": { "group": "example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10,
            "insecureSkipTLSVerify": true, "service": { "namespace": "default", "name": name } },
    })
}

#[tokio::test]
async fn proxies_group_to_pod_with_user_identity() {
    let cluster = proxy::cluster().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    check(&mut admin, http_request(&format!("POST {SERVICES}")).json(&service("none")), 201, "").await;
    assert!(wait(&mut admin, "v1.example.com", "False").await.contains("not found"));
    check(&mut admin, http_request("GET /apis/example.com/v1/widgets"), 503, "not found").await;

    let patch =
        http_request(&format!("PATCH {SERVICES}/v1.example.com")).with("content-type", "application/merge-patch+json");
    check(&mut admin, patch.bytes(service("tls").to_string()), 200, "").await;
    wait(&mut admin, "v1.example.com", "True").await;
    check(&mut admin, http_request("GET /apis"), 200, "example.com/v1").await;
    let aggregated = http_request("GET /apis")
        .with("accept", "application/json;v=v2;g=apidiscovery.k8s.io;as=APIGroupDiscoveryList");
    check(&mut admin, aggregated, 200, "widgets").await;
    let path = "/apis/example.com/v1/namespaces/a/widgets?watch=1&x=%20";
    let echoed =
        check(&mut admin, http_request(&format!("GET {path}")).with("x-remote-user", "forged"), 200, "").await.json();
    assert_eq!(echoed["asked"], format!("GET {path}"));
    assert_eq!(echoed["headers"]["x-remote-user"], "admin");
    assert!(
        echoed["at"].as_str().unwrap().ends_with(" known"),
        "the backend trusts this server's front proxy certificate: {echoed}"
    );
    assert_eq!(echoed["headers"]["host"], "tls.default.svc:443");

    let crowded = "a=b&".repeat(1024);
    for (query, reason) in [("a=%zz", "percent-encoding"), ("a=b;c", "semicolon"), (&*crowded, "more than 1024")] {
        check(&mut admin, http_request(&format!("GET {path}&{query}")), 400, reason).await;
    }

    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;
    check(
        &mut jane,
        http_request(&format!("GET {path}")),
        403,
        r#"cannot watch resource \"widgets\" in API group \"example.com\""#,
    )
    .await;
    check(&mut admin, http_request(&format!("DELETE {SERVICES}/v1.example.com")), 200, "").await;
    while admin.send(http_request(&format!("GET {path}"))).await.code != 404 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn deletes_objects_only_in_a_terminating_namespace() {
    let cluster = proxy::cluster().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let team = json!({ "metadata": { "name": "team" } });
    check(&mut admin, http_request("POST /api/v1/namespaces").json(&team), 201, "").await;
    check(&mut admin, http_request(&format!("POST {SERVICES}")).json(&service("tls")), 201, "").await;
    wait(&mut admin, "v1.example.com", "True").await;

    let client = |account| cluster.server.client().as_user(User::service_account("kube-system", account, ""), "test");
    let controller = client("namespace-controller");

    // The server never stops listing its note, so a success shows that it was not called.
    controller.delete_aggregated("v1.example.com", "team").await.unwrap();

    check(&mut admin, http_request("DELETE /api/v1/namespaces/team"), 200, "").await;
    let error = controller.delete_aggregated("v1.example.com", "team").await.unwrap_err();
    assert_eq!(error.to_string(), "APIService v1.example.com: notes has at least 1 resource instances");
    assert_eq!(client("default").delete_aggregated("v1.example.com", "team").await.unwrap_err().code(), 403);
}
