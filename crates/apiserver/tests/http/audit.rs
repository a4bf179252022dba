//! The audit log: levels, stages, and delivery to files and a webhook.

use api_json::{Value, json};
use tokio::sync::mpsc;

use crate::cluster::{ClientIdentity, Cluster};
use crate::mock::{apply, kubeconfig, serve};
use crate::wire::{Protocol, check, http_request};

const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
rules:
- {level: RequestResponse, namespaces: [default], resources: [{resources: [configmaps]}], omitStages: [RequestReceived]}
- {level: Metadata, namespaces: [default], resources: [{resources: [secrets]}]}
";

/// Returns the main fields of an event as one line.
fn summary(event: &Value) -> String {
    let fields = [
        "/stage",
        "/user/username",
        "/impersonatedUser/username",
        "/verb",
        "/objectRef/resource",
        "/objectRef/name",
        "/responseStatus/code",
        "/annotations/authorization.k8s.io~1decision",
        "/requestObject/data/key",
        "/responseObject/kind",
    ];
    let present = fields.iter().filter_map(|field| event.pointer(field));
    present.map(|value| value.to_string().replace('"', "")).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn files_and_webhook_receive_what_the_policy_selects() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::with(|config| config.audit_log.directory = Some(directory.path().into())).await;
    let (sender, mut received) = mpsc::channel(100);
    let url = serve(&cluster.authority, move |_, _, list| {
        list["items"].as_array().unwrap().iter().for_each(|event| sender.try_send(event.clone()).unwrap());
        (200, Value::Null)
    });
    let files = json!({ "policy.yaml": POLICY, "webhook.kubeconfig": kubeconfig(&cluster.authority, &url.await) });
    let mut admin = cluster.admin(Protocol::H1).await;
    check(&mut admin, apply("mesh-audit", &files), 201, "").await;

    let request = |line: &str| http_request(&line.replace(' ', " /api/v1/namespaces/default/"));
    let object = json!({ "metadata": { "name": "a" }, "data": { "key": "dGV4dA==" } });
    let created = check(&mut admin, request("POST configmaps").json(&object), 201, "").await;
    check(&mut admin, request("POST secrets").json(&object), 201, "").await;
    check(&mut admin, request("GET pods"), 200, "").await;
    check(&mut admin, request("DELETE configmaps/a").with("impersonate-user", "ann"), 403, "").await;
    check(&mut admin, request("GET configmaps?watch=1&timeoutSeconds=1"), 200, "ADDED").await;
    let mut anonymous = cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    check(&mut anonymous, request("GET configmaps/a").with("authorization", "Bearer x"), 401, "").await;

    let expected = [
        "ResponseComplete admin create configmaps a 201 allow dGV4dA== ConfigMap",
        "RequestReceived admin create secrets",
        "ResponseComplete admin create secrets a 201 allow",
        "ResponseComplete admin ann delete configmaps a 403 forbid Status",
        "ResponseStarted admin watch configmaps 200 allow",
        "ResponseComplete admin watch configmaps 200 allow",
        "ResponseStarted get configmaps a 401",
    ];
    let mut events = Vec::new();
    while events.len() < expected.len() {
        let event = tokio::time::timeout(std::time::Duration::from_secs(60), received.recv()).await;
        events.push(event.unwrap_or_else(|_| panic!("only received {events:#?}")).unwrap());
    }
    assert_eq!(events.iter().map(summary).collect::<Vec<_>>(), expected);
    assert_eq!(events[0]["auditID"], created.header("audit-id"));
    assert_eq!(events[0]["sourceIPs"], json!(["127.0.0.1"]));

    cluster.stop.cancel();
    cluster.running.await.unwrap();
    let written = std::fs::read_to_string(directory.path().join("audit.log")).unwrap();
    assert_eq!(written.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect::<Vec<_>>(), events);
}
