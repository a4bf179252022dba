//! Compares what webhooks and admission policies receive for every verb and subresource.
//!
//! Webhooks record their AdmissionReviews. A policy reports its inputs as warnings. Both match only the session's
//! namespace, so subresources of cluster-scoped kinds are not covered.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::api::diff;
use crate::api::session::Session;
use crate::api::webhook::Webhook;
use crate::server::{APPLY, JSON, JSON_PATCH, MERGE_PATCH, Request, Response, STRATEGIC_PATCH};

/// The policy's inputs, as CEL expressions that return a string.
const POLICY_INPUTS: &[&str] = &[
    "request.operation",
    "request.kind.group + '/' + request.kind.version + '/' + request.kind.kind",
    "request.resource.resource + '/' + request.?subResource.orValue('none')",
    "request.requestKind.kind + '/' + request.?requestSubResource.orValue('none')",
    "string(has(request.name)) + '/' + string(request.dryRun)",
    "has(request.options) && request.options != null ? string(request.options.kind) : 'none'",
    "object == null ? 'null' : string(object.kind) + '/' + string(has(object.metadata))",
    "oldObject == null ? 'null' : string(oldObject.kind)",
    "namespaceObject == null ? 'null' : string(namespaceObject.metadata.name)",
];

pub(crate) fn run(session: &mut Session) -> Result<()> {
    let webhook = Webhook::start()?;
    let checkpoint = session.checkpoint();
    register(session, &webhook)?;
    let namespace = format!("namespaces/{}", session.namespace);
    let probe = json!({"metadata": {"name": "probe"}});
    let probe = Request::write("POST", &format!("/api/v1/{namespace}/configmaps"), JSON, &probe).dry_run();
    cluster::eventually("the webhooks and the policy take effect", Duration::from_secs(60), || {
        let responses = send(session, &webhook, &probe)?;
        ensure!(responses.iter().all(|one| one.reviews.len() == 2 && !one.warnings.is_empty()), "{responses:?}");
        Ok(())
    })?;
    let core = format!("/api/v1/{namespace}");
    let apps = format!("/apis/apps/v1/{namespace}");
    for request in [config_map_requests(&core), pod_requests(&core), other_requests(&core, &apps)].concat() {
        let mut differences = diff::responses(&send(session, &webhook, &request)?, &[]);
        if request.path.starts_with(&apps) {
            // Mesh's ReplicaSet controller writes the status.
            differences.retain(|difference| !difference.cause.contains(".status"));
        }
        session.record("admission", &request, differences)?;
    }
    session.delete_created(checkpoint)
}

fn send(session: &mut Session, webhook: &Webhook, request: &Request) -> Result<[Response; 2]> {
    let [reference, mesh] = session.servers.each_mut().map(|server| -> Result<Response> {
        let response = server.send(request)?;
        Ok(Response { reviews: webhook.take_reviews(&server.user), ..response })
    });
    Ok([reference?, mesh?])
}

fn register(session: &mut Session, webhook: &Webhook) -> Result<()> {
    let root = "/apis/admissionregistration.k8s.io/v1";
    let name = session.namespace.clone();
    let selector = json!({"matchLabels": {"compare": name}});
    let rules = json!([{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"], "operations": ["*"], "scope": "Namespaced"}]);
    for phase in ["mutating", "validating"] {
        let webhook = json!({
            "name": "compare.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": rules,
            "namespaceSelector": selector, "failurePolicy": "Ignore", "clientConfig": webhook.client_config(phase),
        });
        let configuration = json!({"metadata": {"name": name}, "webhooks": [webhook]});
        session.create(&format!("{root}/{phase}webhookconfigurations"), &configuration)?;
    }
    let validations = POLICY_INPUTS.iter().enumerate().map(
        |(index, input)| json!({"expression": "false", "messageExpression": format!("'input {index}: ' + ({input})")}),
    );
    let constraints = json!({"resourceRules": rules, "namespaceSelector": selector});
    let spec = json!({"matchConstraints": constraints, "validations": Vec::from_iter(validations)});
    session
        .create(&format!("{root}/validatingadmissionpolicies"), &json!({"metadata": {"name": name}, "spec": spec}))?;
    let binding = json!({"metadata": {"name": name}, "spec": {"policyName": name, "validationActions": ["Warn"]}});
    session.create(&format!("{root}/validatingadmissionpolicybindings"), &binding)
}

fn config_map_requests(core: &str) -> Vec<Request> {
    let all = format!("{core}/configmaps");
    let one = format!("{core}/configmaps/a");
    let object = |name: &str, value: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"a": "b"}}, "data": {"a": value}});
    let finalizers =
        |list: Value| Request::write("PATCH", &one, MERGE_PATCH, &json!({"metadata": {"finalizers": list}}));
    vec![
        Request::write("POST", &all, JSON, &json!({"metadata": {"generateName": "a-"}})).dry_run(),
        Request::write("POST", &all, JSON, &object("Invalid", "1")),
        Request::write("POST", &all, JSON, &object("a", "1")).query("fieldValidation=Strict"),
        Request::write("POST", &all, JSON, &object("a", "1")),
        Request::write("PUT", &one, JSON, &object("a", "2")),
        Request::write("PUT", &one, JSON, &object("a", "2")),
        Request::write("PATCH", &one, MERGE_PATCH, &json!({"data": {"a": "3"}})).dry_run(),
        Request::write("PATCH", &one, STRATEGIC_PATCH, &json!({"data": {"a": "4"}})),
        Request::write("PATCH", &one, JSON_PATCH, &json!([{"op": "add", "path": "/data/b", "value": "5"}])),
        Request::write("PATCH", &one, APPLY, &object("a", "6")).query("force=true"),
        Request::write("PATCH", &format!("{all}/b"), APPLY, &object("b", "1")),
        finalizers(json!(["example.com/a"])),
        Request::write("DELETE", &one, JSON, &json!({"propagationPolicy": "Background"})),
        Request::write("DELETE", &one, JSON, &json!({})),
        finalizers(Value::Null),
        Request::write("DELETE", &one, JSON, &json!({})),
        Request::write("DELETE", &all, JSON, &json!({})).query("labelSelector=a"),
    ]
}

/// The pod has no node or address while it is the target of a connection, so neither server opens one.
fn pod_requests(core: &str) -> Vec<Request> {
    let part = |name: &str| format!("{core}/pods/a{name}");
    let container = |cpu: &str| json!({"name": "a", "image": "a", "resources": {"requests": {"cpu": cpu}}});
    let pod = json!({"metadata": {"name": "a"}, "spec": {"schedulerName": "none", "containers": [container("1")]}});
    let patch = |name: &str, body: Value| Request::write("PATCH", &part(name), STRATEGIC_PATCH, &body);
    let connect = |method, name: &str| Request { method, ..Request::get(&part(name)) };
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "a"}, "target": {"name": "none"}});
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}});
    vec![
        Request::write("POST", &format!("{core}/pods"), JSON, &pod),
        patch("", json!({"metadata": {"labels": {"a": "b"}}})),
        patch("/status", json!({"status": {"message": "a"}})),
        patch("/ephemeralcontainers", json!({"spec": {"ephemeralContainers": [{"name": "b", "image": "b"}]}})),
        patch("/resize", json!({"spec": {"containers": [container("2")]}})).dry_run(),
        connect("POST", "/exec?command=a&command=b&container=a&stdout=true"),
        connect("GET", "/exec?command=a&container=a&stdin=true&tty=true"),
        connect("POST", "/attach?container=a&stdout=true"),
        connect("POST", "/portforward?ports=80"),
        connect("GET", "/proxy/a/b"),
        Request::write("POST", &part("/binding"), JSON, &binding).dry_run(),
        Request::write("POST", &format!("{core}/bindings"), JSON, &binding).dry_run(),
        Request::write("POST", &part("/eviction"), JSON, &eviction).dry_run(),
        Request::write("POST", &part("/eviction"), JSON, &eviction),
    ]
}

fn other_requests(core: &str, apps: &str) -> Vec<Request> {
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let spec = json!({"replicas": 0, "selector": {"matchLabels": {"a": "b"}}, "template": template});
    let scale =
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"}, "spec": {"replicas": 1}});
    let service = json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 80}]}});
    let token = json!({"spec": {"audiences": ["a"]}});
    let scale_path = format!("{apps}/replicasets/a/scale");
    vec![
        Request::write("POST", &format!("{apps}/replicasets"), JSON, &json!({"metadata": {"name": "a"}, "spec": spec})),
        Request::write("PUT", &scale_path, JSON, &scale).dry_run(),
        Request::write("PATCH", &scale_path, MERGE_PATCH, &json!({"spec": {"replicas": 2}})).dry_run(),
        Request::write("DELETE", &format!("{apps}/replicasets/a"), JSON, &json!({})),
        Request::write("POST", &format!("{core}/services"), JSON, &service),
        Request::get(&format!("{core}/services/a/proxy/b")),
        Request::write("DELETE", &format!("{core}/services/a"), JSON, &json!({})),
        Request::write("POST", &format!("{core}/serviceaccounts/default/token"), JSON, &token),
        Request::write("PUT", &format!("{core}/endpoints/a"), JSON, &json!({"metadata": {"name": "a"}})).dry_run(),
    ]
}
