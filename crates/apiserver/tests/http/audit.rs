//! The audit log: levels, stages, delivery to files and a webhook, and the limits on anonymous clients.

use api::kinds::token::TOKEN_REVIEW;
use api_json::{Value, json};
use auth::User;
use tempfile::TempDir;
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

/// A server whose policy records every request at one level.
struct AuditedCluster {
    cluster: Cluster,
    directory: TempDir,
}

impl AuditedCluster {
    async fn start(level: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::with(|config| config.audit_log.directory = Some(directory.path().into())).await;

        let rule = json!({ "level": level, "omitStages": ["RequestReceived"] });
        let policy = json!({ "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [rule] });
        let mut admin = cluster.admin(Protocol::H1).await;
        check(&mut admin, apply("mesh-audit", &json!({ "policy.yaml": policy })), 201, "").await;

        Self { cluster, directory }
    }

    /// Stops the server, and returns the events in its log.
    async fn stop(self) -> Vec<Value> {
        self.cluster.stop.cancel();
        self.cluster.running.await.unwrap();

        let written = std::fs::read_to_string(self.directory.path().join("audit.log")).unwrap();
        written.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

#[tokio::test]
async fn anonymous_client_chooses_neither_size_nor_id_nor_source() {
    let audited = AuditedCluster::start("RequestResponse").await;
    let mut anonymous = audited.cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;

    let long = "A".repeat(20_000);
    for line in [format!("{long} /{long}"), format!("GET /api/v1/namespaces/{long}/secrets/{long}")] {
        let request = http_request(&line).with("audit-id", "copied").with("x-forwarded-for", "192.0.2.1");
        check(&mut anonymous, request.with("user-agent", &long), 403, "").await;
    }

    let mut events = audited.stop().await;
    events.retain(|event| event["user"]["username"] == "system:anonymous");
    assert_eq!(events.len(), 2);
    for event in events {
        assert!(event.to_string().len() < 3000, "{event}");
        assert_ne!(event["auditID"], "copied");
        assert_eq!(event["sourceIPs"], json!(["127.0.0.1"]));
        assert_eq!(event["annotations"]["mesh.dev/claimed-source-ips"], "192.0.2.1");
    }
}

#[tokio::test]
async fn floods_are_limited_and_every_dropped_event_is_counted() {
    const REQUESTS: usize = 500;

    let audited = AuditedCluster::start("Metadata").await;
    let mut anonymous = audited.cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    let kubelet = audited.cluster.server.client().as_user(User::node("n1"), "kubelet");
    for _ in 0..REQUESTS {
        check(&mut anonymous, http_request("GET /flood"), 403, "").await;
        kubelet.create(&TOKEN_REVIEW, "", &json!({ "spec": { "token": "wrong" } })).await.unwrap();
    }
    check(&mut audited.cluster.admin(Protocol::H1).await, http_request("GET /version"), 200, "").await;

    let events = audited.stop().await;
    let count = |end: &str| events.iter().filter(|event| event["requestURI"].as_str().unwrap().ends_with(end)).count();
    let reports = events.iter().filter_map(|event| event["annotations"]["mesh.dev/count"].as_str());
    let dropped: usize = reports.map(|count| count.parse::<usize>().unwrap()).sum();

    assert!(count("flood") < REQUESTS && count("tokenreviews") < REQUESTS);
    assert_eq!(count("flood") + count("tokenreviews") + dropped, 2 * REQUESTS);
    assert_eq!(count("version"), 1);
}

#[tokio::test]
async fn records_whole_exec_urls_but_no_tokens() {
    let audited = AuditedCluster::start("RequestResponse").await;
    let mut admin = audited.cluster.admin(Protocol::H1).await;

    let url = format!("/api/v1/namespaces/default/pods/p/exec?stdout=1&pad={}&command=id", "x".repeat(60_000));
    admin.send(http_request(&format!("GET {url}"))).await;

    let request = http_request("POST /api/v1/namespaces/default/serviceaccounts/default/token");
    let issued = check(&mut admin, request.json(&json!({ "spec": {} })), 201, "").await.json();
    let token = issued["status"]["token"].as_str().unwrap();
    let review = http_request("POST /apis/authentication.k8s.io/v1/tokenreviews");
    check(&mut admin, review.json(&json!({ "spec": { "token": token } })), 201, "").await;

    let log = json!(audited.stop().await).to_string();
    assert!(log.contains(&url));
    assert!(log.contains("TokenReview") && !log.contains(token));
}

#[tokio::test]
async fn sign_ins_are_recorded_under_any_policy() {
    let audited = AuditedCluster::start("None").await;
    let mut anonymous = audited.cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    let sign_in =
        || http_request("POST /apis/authentication.k8s.io/v1/selfsubjectreviews?dashboardSignIn=true").json(&json!({}));

    check(&mut audited.cluster.admin(Protocol::H1).await, sign_in(), 201, "").await;
    check(&mut anonymous, sign_in(), 403, "").await;
    check(&mut anonymous, sign_in().with("authorization", "Bearer x"), 401, "").await;
    check(&mut anonymous, http_request("POST /ui/oidc"), 404, "").await;

    let expected = [
        "ResponseComplete admin create signins certificate 200",
        "ResponseComplete create signins token 401",
        "ResponseComplete create signins oidc 404",
    ];
    assert_eq!(audited.stop().await.iter().map(summary).collect::<Vec<_>>(), expected);
}
