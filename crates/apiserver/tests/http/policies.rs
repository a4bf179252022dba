//! Admission policies, from their configuration to their effect on requests.

use api_json::{Value, json};

use crate::authorization::grant;
use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{Connection, Protocol, check, http_request};
use crate::{custom, proxy};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn make(admin: &mut Connection, plural: &str, name: &str, spec: Value) {
    let object = json!({ "metadata": { "name": name }, "spec": spec });
    check(admin, http_request(&format!("POST {GROUP}/{plural}")).json(&object), 201, name).await;
}

/// Matches creates and updates of ConfigMaps.
fn maps() -> Value {
    json!({ "resourceRules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["configmaps"] }] })
}

fn map(name: &str, data: &Value) -> Value {
    json!({ "metadata": { "name": name }, "data": data })
}

#[tokio::test]
async fn policy_denies_according_to_parameters() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let limit = map("limit", &json!({ "most": "1" }));
    check(&mut admin, http_request("POST /api/v1/namespaces/kube-system/configmaps").json(&limit), 201, "").await;
    let policy = json!({
        "paramKind": { "apiVersion": "v1", "kind": "ConfigMap" }, "matchConstraints": maps(),
        "matchConditions": [{ "name": "has-data", "expression": "has(object.data)" }],
        "variables": [{ "name": "most", "expression": "int(params.data.most)" }],
        "validations": [{ "expression": "object.data.size() <= variables.most",
            "messageExpression": "'at most ' + params.data.most + ' in ' + namespaceObject.metadata.name", "reason": "Invalid" }],
    });
    make(&mut admin, "validatingadmissionpolicies", "size", policy).await;
    let two = json!({ "a": "", "b": "" });
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("unbound", &two)), 201, "").await;
    let binding = |actions: &[&str]| {
        json!({
            "policyName": "size", "validationActions": actions,
            "paramRef": { "name": "limit", "namespace": "kube-system", "parameterNotFoundAction": "Deny" },
        })
    };
    make(&mut admin, "validatingadmissionpolicybindings", "warns", binding(&["Warn"])).await;
    let warned = check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("warned", &two)), 201, "").await;
    assert!(warned.header("warning").contains("at most 1 in default"), "{}", warned.header("warning"));
    make(&mut admin, "validatingadmissionpolicybindings", "denies", binding(&["Deny"])).await;
    let why = "ValidatingAdmissionPolicy 'size' with binding 'denies' denied request: at most 1 in default";
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("denied", &two)), 422, why).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("small", &json!({ "a": "" }))), 201, "").await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "empty" } })), 201, "")
        .await;
    check(&mut admin, http_request("DELETE /api/v1/namespaces/kube-system/configmaps/limit"), 200, "").await;
    let why = "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("lost", &json!({ "a": "" }))), 422, why).await;
}

#[tokio::test]
async fn mutating_policy_runs_before_validation() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let apply = r#"Object{metadata: Object.metadata{labels: {"team": object.metadata.name}}}"#;
    let patch = r#"[JSONPatch{op: "add", path: "/metadata/labels/" + jsonpatch.escapeKey("a/b"), value: "c"}]"#;
    let policy = json!({
        "matchConstraints": maps(), "reinvocationPolicy": "Never",
        "mutations": [
            { "patchType": "ApplyConfiguration", "applyConfiguration": { "expression": apply } },
            { "patchType": "JSONPatch", "jsonPatch": { "expression": patch } },
        ],
    });
    make(&mut admin, "mutatingadmissionpolicies", "team", policy).await;
    make(&mut admin, "mutatingadmissionpolicybindings", "team", json!({ "policyName": "team" })).await;
    let team_policy = json!({ "matchConstraints": maps(), "validations": [{ "expression": "object.metadata.labels.team != 'bad'" }] });
    make(&mut admin, "validatingadmissionpolicies", "judge", team_policy).await;
    let binding = json!({ "policyName": "judge", "validationActions": ["Deny"] });
    make(&mut admin, "validatingadmissionpolicybindings", "judge", binding).await;
    let made =
        check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("good", &json!({ "x": "y" }))), 201, "")
            .await;
    assert_eq!(made.json()["metadata"]["labels"], json!({ "a/b": "c", "team": "good" }));
    let why = "failed expression: object.metadata.labels.team != 'bad'";
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("bad", &json!({ "x": "y" }))), 422, why).await;
}

#[tokio::test]
async fn policy_matches_equivalent_versions_and_uses_authorizer() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let resources = json!({ "resourceRules": [{ "apiGroups": ["autoscaling"], "apiVersions": ["v2"], "operations": ["CREATE"], "resources": ["horizontalpodautoscalers"] }] });
    let can_delete =
        "authorizer.group('apps').resource('deployments').namespace('default').name('web').check('delete').allowed()";
    let rule = format!("object.spec.metrics.size() == 1 && request.requestKind.version == 'v1' && !({can_delete})");
    make(
        &mut admin,
        "validatingadmissionpolicies",
        "scaling",
        json!({ "matchConstraints": resources, "validations": [{ "expression": rule, "message": "no" }] }),
    )
    .await;
    let binding = json!({ "policyName": "scaling", "validationActions": ["Deny"] });
    make(&mut admin, "validatingadmissionpolicybindings", "scaling", binding).await;
    let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "web" });
    let scaler = json!({ "metadata": { "name": "web" }, "spec": { "maxReplicas": 2, "scaleTargetRef": target } });
    let path = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    // An administrator may delete it.
    check(&mut admin, http_request(&format!("POST {path}")).json(&scaler), 422, "denied request: no").await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;
    let rules = json!([{ "apiGroups": ["autoscaling"], "resources": ["*"], "verbs": ["*"] }]);
    grant(&mut admin, "jane", rules).await;
    check(&mut jane, http_request(&format!("POST {path}")).json(&scaler), 201, "autoscaling/v1").await;
}

#[tokio::test]
async fn policy_applies_to_connect_and_eviction() {
    let cluster = proxy::cluster().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rule = |operation: &str, part: &str| json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": [operation], "resources": [part] });
    let resources = json!({ "resourceRules": [rule("CONNECT", "pods/exec"), rule("CREATE", "pods/eviction")] });
    let expression = "request.subResource == 'exec' ? !('sh' in object.command) : object.metadata.name != 'p'";
    let spec =
        json!({ "matchConstraints": resources, "validations": [{ "expression": expression, "message": "not here" }] });
    make(&mut admin, "validatingadmissionpolicies", "pods", spec).await;
    let binding = json!({ "policyName": "pods", "validationActions": ["Deny"] });
    make(&mut admin, "validatingadmissionpolicybindings", "pods", binding).await;
    let pod = "/api/v1/namespaces/default/pods/p";
    check(&mut admin, http_request(&format!("POST {pod}/exec?command=sh&stdout=1")), 422, "denied request: not here")
        .await;
    let others = admin.send(http_request(&format!("POST {pod}/exec?command=id&stdout=1"))).await;
    assert!(!others.text().contains("not here"), "{}", others.text());
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": "p" } });
    check(&mut admin, http_request(&format!("POST {pod}/eviction")).json(&eviction), 422, "denied request: not here")
        .await;
}

#[tokio::test]
async fn failed_variable_denies_only_requests_that_read_it() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let huge = format!("['x']{}", ".map(a, a+a+a+a+a+a+a+a+a+a)".repeat(12));
    let policy = json!({
        "matchConstraints": maps(),
        // A false condition wins over one that fails.
        "matchConditions": [
            { "name": "fails-without-data", "expression": "object.data.size() > 0" },
            { "name": "has-data", "expression": "has(object.data)" },
        ],
        "variables": [{ "name": "huge", "expression": huge }],
        "validations": [
            { "expression": "object.?data.read.orValue('no') == 'no' || variables.huge != []" },
            { "expression": "authorizer.requestResource.check('delete').allowed()" },
        ],
    });
    make(&mut admin, "validatingadmissionpolicies", "costly", policy).await;
    let binding = json!({ "policyName": "costly", "validationActions": ["Deny"] });
    make(&mut admin, "validatingadmissionpolicybindings", "costly", binding).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "empty" } })), 201, "")
        .await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("unread", &json!({ "a": "" }))), 201, "").await;
    let why = "fails to evaluate: operation cancelled: actual cost limit exceeded";
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("read", &json!({ "read": "yes" }))), 422, why)
        .await;
}

#[tokio::test]
async fn mutation_sees_the_result_of_the_previous_one() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let append = "[JSONPatch{op: 'replace', path: '/data/a', value: variables.longer}]";
    let mutation = json!({ "patchType": "JSONPatch", "jsonPatch": { "expression": append } });
    let policy = json!({
        "matchConstraints": maps(), "reinvocationPolicy": "Never", "mutations": [mutation, mutation],
        "variables": [{ "name": "a", "expression": "object.data.a" }, { "name": "longer", "expression": "variables.a + '!'" }],
    });
    make(&mut admin, "mutatingadmissionpolicies", "twice", policy).await;
    make(&mut admin, "mutatingadmissionpolicybindings", "twice", json!({ "policyName": "twice" })).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("m", &json!({ "a": "x" }))), 201, "x!!").await;
}

#[tokio::test]
async fn policy_is_reinvoked_at_most_once() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    for (name, reinvocation) in [("a", "IfNeeded"), ("b", "IfNeeded"), ("c", "Never"), ("d", "IfNeeded")] {
        let append = format!("[JSONPatch{{op: 'replace', path: '/data/a', value: object.data.a + '{name}'}}]");
        let mutation = json!({ "patchType": "JSONPatch", "jsonPatch": { "expression": append } });
        let policy = json!({ "matchConstraints": maps(), "reinvocationPolicy": reinvocation, "mutations": [mutation] });
        make(&mut admin, "mutatingadmissionpolicies", name, policy).await;
        make(&mut admin, "mutatingadmissionpolicybindings", name, json!({ "policyName": name })).await;
    }

    let create = http_request(&format!("POST {MAPS}")).json(&map("m", &json!({ "a": "-" })));
    let made = check(&mut admin, create, 201, "").await;
    assert_eq!(made.json()["data"]["a"], "-abcdabd");
}

#[tokio::test]
async fn failed_audit_annotation_denies_the_request() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let annotations = json!([{ "key": "a", "valueExpression": "string(object.data.a)" }]);
    let policy = json!({ "matchConstraints": maps(), "auditAnnotations": annotations });
    make(&mut admin, "validatingadmissionpolicies", "noted", policy).await;
    let binding = json!({ "policyName": "noted", "validationActions": ["Audit"] });
    make(&mut admin, "validatingadmissionpolicybindings", "noted", binding).await;
    let create = |data: Value| http_request(&format!("POST {MAPS}")).json(&map("m", &data));
    check(&mut admin, create(json!({ "b": "" })), 422, "resulted in error: no such key: a").await;
    check(&mut admin, create(json!({ "a": "" })), 201, "").await;
}

#[tokio::test]
async fn policy_is_type_checked_against_a_custom_kind() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    custom::define(&mut admin, json!([custom::version("v1", true, json!({ "pages": { "type": "integer" } }))])).await;
    let rule = json!({ "apiGroups": ["example.com"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["notes"] });
    let policy = |expression: &str| {
        let spec =
            json!({ "matchConstraints": { "resourceRules": [rule] }, "validations": [{ "expression": expression }] });
        json!({ "metadata": { "name": "notes" }, "spec": spec })
    };
    let create = http_request(&format!("POST {GROUP}/validatingadmissionpolicies"));
    check(&mut admin, create.json(&policy("object.pages == 'a'")), 201, "applied to '(int, string)'").await;
    let patch = http_request(&format!("PATCH {GROUP}/validatingadmissionpolicies/notes"))
        .json(&policy("has(object.metadata.labels) && object.title == 'a'"))
        .with("content-type", "application/merge-patch+json");
    check(&mut admin, patch, 200, ":1:38: undefined field 'title'").await;
}

#[tokio::test]
async fn denial_is_reported_before_a_resource_version_on_create() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let validations = json!([{ "expression": "object.metadata.name != 'denied'", "message": "not this name" }]);
    let policy = json!({ "matchConstraints": maps(), "validations": validations });
    make(&mut admin, "validatingadmissionpolicies", "names", policy).await;
    let binding = json!({ "policyName": "names", "validationActions": ["Deny"] });
    make(&mut admin, "validatingadmissionpolicybindings", "names", binding).await;
    for (name, code, why) in [("denied", 422, "not this name"), ("allowed", 400, "resourceVersion should not be set")] {
        let map = json!({ "metadata": { "name": name, "resourceVersion": "7" } });
        check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map), code, why).await;
    }
}

#[tokio::test]
async fn token_requests_are_completed_before_policies_run() {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let account = json!({ "metadata": { "name": "a" } });
    let account = check(&mut admin, http_request(&format!("POST {ACCOUNTS}")).json(&account), 201, "").await.json();
    let rule = json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["serviceaccounts/token"] });
    let expression = "object.metadata.name == 'a' && object.spec.audiences == ['vault']";
    let policy = json!({ "matchConstraints": { "resourceRules": [rule] },
        "validations": [{ "expression": expression, "message": "only for the vault" }] });
    make(&mut admin, "validatingadmissionpolicies", "tokens", policy).await;
    let binding = json!({ "policyName": "tokens", "validationActions": ["Deny"] });
    make(&mut admin, "validatingadmissionpolicybindings", "tokens", binding).await;
    let for_vault = |metadata: Value| json!({ "metadata": metadata, "spec": { "audiences": ["vault"] } });
    let cases = [
        (json!({}), 422, "only for the vault"),
        (for_vault(json!({})), 201, "vault"),
        (for_vault(json!({ "uid": account["metadata"]["uid"] })), 201, "vault"),
        (for_vault(json!({ "uid": "old" })), 409, "requested for UID old"),
        (for_vault(json!({ "name": "b" })), 422, "must match the service account name"),
        (for_vault(json!({ "namespace": "other" })), 400, "does not match the namespace"),
    ];
    for (body, code, text) in cases {
        check(&mut admin, http_request(&format!("POST {ACCOUNTS}/a/token")).json(&body), code, text).await;
    }
}
