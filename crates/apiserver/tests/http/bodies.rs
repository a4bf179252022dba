//! Request bodies: YAML, field validation and field ownership.

use api_json::{Value, json};

use crate::cluster::Cluster;
use crate::wire::{Protocol, TestRequest, TestResponse, check, http_request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Uses YAML features that JSON lacks.
const DEPLOYMENT: &str = r"
metadata:
  name: y
  labels: &l
    app: y
spec:
  replicas: 0
  selector:
    matchLabels: *l
  template:
    metadata:
      labels:
        <<: *l
        tier: back
    spec:
      containers:
      - {name: c, image: &i example.com/i, volumeMounts: [{name: s, mountPath: /s}], }
      initContainers:
      - name: i
        image: *i
      volumes:
      - name: s
        secret:
          secretName: s
          defaultMode: 0400
";

fn yaml(line: &str, text: &str) -> TestRequest {
    http_request(line).with("content-type", "application/yaml").bytes(text.to_owned())
}

fn apply(line: &str, text: &str) -> TestRequest {
    http_request(line).with("content-type", "application/apply-patch+yaml").bytes(text.to_owned())
}

fn warnings(reply: &TestResponse) -> Vec<&str> {
    reply.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect()
}

#[tokio::test]
async fn parses_yaml_like_kubernetes() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let made = check(&mut admin, yaml(&format!("POST {DEPLOYMENTS}"), DEPLOYMENT), 201, "").await.json();
    let template = &made["spec"]["template"];
    assert_eq!(made["metadata"]["labels"], json!({ "app": "y" }));
    assert_eq!(template["metadata"]["labels"], json!({ "app": "y", "tier": "back" }));
    assert_eq!(template["spec"]["initContainers"][0]["image"], "example.com/i");
    assert_eq!(template["spec"]["volumes"][0]["secret"]["defaultMode"], 256);
    let flow = r#"{"apiVersion": "v1", "kind": "ConfigMap", "data": {"k": "v", }, }"#;
    check(&mut admin, apply(&format!("PATCH {MAPS}/a?fieldManager=t"), flow), 201, "\"k\":\"v\"").await;
    let twice = "metadata: {name: b}\ndata:\n  k: v\n  k: w\nmore: 1\n";
    let strict = yaml(&format!("POST {MAPS}?fieldValidation=Strict"), twice);
    let why = r#"strict decoding error: error converting YAML to JSON: yaml: unmarshal errors:\n  line 4: key \"k\" already set in map, unknown field \"more\""#;
    check(&mut admin, strict, 400, why).await;
    let warned = check(&mut admin, yaml(&format!("POST {MAPS}"), twice), 201, "\"k\":\"w\"").await;
    let expect = [r#"299 - "line 4: key \"k\" already set in map""#, r#"299 - "unknown field \"more\"""#];
    assert_eq!(warnings(&warned), expect);
    let laughs: String = (1..40).map(|n| format!("a{n}: &a{n} [*a{0},*a{0},*a{0},*a{0}]\n", n - 1)).collect();
    check(&mut admin, yaml(&format!("POST {MAPS}"), &format!("a0: &a0 x\n{laughs}")), 400, "excessive aliasing").await;
}

#[tokio::test]
async fn reports_field_errors_in_body_order() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let body = r#"{"metadata":{"name":"a"},"zeta":{"b":1,"b":2},"data":{"k":"v","k":"w"},"alpha":1}"#;
    let post =
        |query: &str| http_request(&format!("POST {MAPS}{query}")).with("content-type", "application/json").bytes(body);
    let why = r#"strict decoding error: unknown field \"zeta\", duplicate field \"data.k\", unknown field \"alpha\""#;
    check(&mut admin, post("?fieldValidation=Strict"), 400, why).await;
    let made = check(&mut admin, post(""), 201, "").await;
    assert_eq!(warnings(&made).len(), 3);
}

#[tokio::test]
async fn warns_about_shadowed_variable_until_fixed() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let env = json!([{ "name": "PORT", "value": "80" }, { "name": "PORT", "value": "8080" },
        { "name": "HOST", "value": "a" }, { "name": "HOST", "value": "$(HOST).example" }]);
    let spec = json!({ "containers": [{ "name": "web", "image": "i", "env": env }] });
    let template = json!({ "metadata": { "labels": { "app": "a" } }, "spec": spec });
    let selector = json!({ "matchLabels": { "app": "a" } });
    let body =
        json!({ "metadata": { "name": "a" }, "spec": { "replicas": 0, "selector": selector, "template": template } });
    let reported = r#"299 - "spec.template.spec.containers[0].env[1]: hides previous definition of \"PORT\", which may be dropped when using apply""#;
    let made = check(&mut admin, http_request(&format!("POST {DEPLOYMENTS}")).json(&body), 201, "").await;
    assert_eq!(warnings(&made), [reported]);
    let mut patch = async |patch: Value| {
        let sent = http_request(&format!("PATCH {DEPLOYMENTS}/a"))
            .json(&patch)
            .with("content-type", "application/merge-patch+json");
        warnings(&check(&mut admin, sent, 200, "").await).len()
    };
    assert_eq!(patch(json!({ "metadata": { "labels": { "x": "y" } } })).await, 0, "the pod template is unchanged");
    assert_eq!(patch(json!({ "spec": { "replicas": 1 } })).await, 1);
}

#[tokio::test]
async fn dry_run_reports_no_new_resource_version() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let version = |reply: TestResponse| reply.json()["metadata"]["resourceVersion"].clone();
    let map = |value: &str| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a" }, "data": { "k": value } });
    let dry = check(&mut admin, http_request(&format!("POST {MAPS}?dryRun=All")).json(&map("v")), 201, "").await;
    assert_eq!(version(dry), Value::Null);
    let applied = apply(&format!("PATCH {MAPS}/a?fieldManager=t&dryRun=All"), &map("v").to_string());
    assert_eq!(version(check(&mut admin, applied, 201, "").await), Value::Null);
    let made = version(check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("v")), 201, "").await);
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "b" } })), 201, "")
        .await;
    let put = http_request(&format!("PUT {MAPS}/a?dryRun=All")).json(&map("w"));
    assert_eq!(version(check(&mut admin, put, 200, "\"k\":\"w\"").await), made);
    let applied = apply(&format!("PATCH {MAPS}/a?fieldManager=t&force=true&dryRun=All"), &map("w").to_string());
    assert_eq!(version(check(&mut admin, applied, 200, "\"k\":\"w\"").await), made);
}

/// The three requests with which `kubectl apply --server-side` takes over an object created by client-side apply.
#[tokio::test]
async fn migrates_ownership_to_server_side_apply() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let map =
        |data: Value| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a" }, "data": data });
    let mut first = map(json!({ "k": "v", "l": "w" }));
    let last = first.to_string();
    first["metadata"]["annotations"] = json!({ "kubectl.kubernetes.io/last-applied-configuration": last });
    let post = http_request(&format!("POST {MAPS}?fieldManager=kubectl-client-side-apply")).json(&first);
    check(&mut admin, post, 201, "").await;
    let line = format!("PATCH {MAPS}/a?fieldManager=kubectl");
    let second = map(json!({ "k": "new" })).to_string();
    let refused = apply(&line.replace("=kubectl", "=other"), &second);
    check(&mut admin, refused, 409, "conflict with \\\"kubectl-client-side-apply\\\"").await;
    let mut object = check(&mut admin, apply(&line, &second), 200, "\"k\":\"new\"").await.json();
    let version = object["metadata"]["resourceVersion"].clone();
    let entries = object["metadata"]["managedFields"].as_array_mut().unwrap();
    let old = entries.iter().position(|entry| entry["manager"] == "kubectl-client-side-apply").unwrap();
    let old = entries.remove(old);
    entries[0]["fieldsV1"]["f:data"]["f:l"] = old["fieldsV1"]["f:data"]["f:l"].clone();
    let patch = json!([
        { "op": "replace", "path": "/metadata/managedFields", "value": entries },
        { "op": "replace", "path": "/metadata/resourceVersion", "value": version },
    ]);
    let patch =
        http_request(&format!("PATCH {MAPS}/a")).json(&patch).with("content-type", "application/json-patch+json");
    check(&mut admin, patch, 200, "").await;
    let done = check(&mut admin, apply(&line, &second), 200, "").await.json();
    assert_eq!(done["data"], json!({ "k": "new" }));
}

#[tokio::test]
async fn patch_reports_field_errors() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "a" } })), 201, "")
        .await;
    let patch = |kind: &str, query: &str, body: &'static str| {
        let sent = http_request(&format!("PATCH {MAPS}/a{query}")).bytes(body);
        sent.with("content-type", &format!("application/{kind}+json"))
    };
    let body = r#"{"data":{"k":"v","k":"w"},"more":1}"#;
    let why = r#"strict decoding error: duplicate field \"data.k\", unknown field \"more\""#;
    let strategic = format!(r#"\"\" is invalid: patch: Invalid value: \"map[data:map[k:w] more:1]\": {why}"#);
    check(&mut admin, patch("strategic-merge-patch", "?fieldValidation=Strict", body), 422, &strategic).await;
    check(&mut admin, patch("merge-patch", "?fieldValidation=Strict", body), 422, why).await;
    assert_eq!(warnings(&check(&mut admin, patch("merge-patch", "", body), 200, "\"k\":\"w\"").await).len(), 2);
    let ignored = check(&mut admin, patch("merge-patch", "?fieldValidation=Ignore", body), 200, "").await;
    assert_eq!(warnings(&ignored).len(), 0);
    check(&mut admin, patch("merge-patch", "", r#"{"data":{"k":1}}"#), 422, "cannot unmarshal number").await;
}
