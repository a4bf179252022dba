//! Custom resources whose CRD changes while objects exist.

use api_json::{Value, json};

use crate::cluster::Cluster;
use crate::wire::{Connection, Protocol, check, http_request};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Creates and establishes `notes.example.com` with these versions. The naming controller does not run here.
pub(crate) async fn define(admin: &mut Connection, versions: Value) {
    let names = json!({ "kind": "Note", "listKind": "NoteList", "plural": "notes", "singular": "note" });
    let spec = json!({ "group": "example.com", "scope": "Cluster", "names": names, "versions": versions });
    let status = json!({ "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }], "storedVersions": ["v1"] });
    let definition = json!({ "metadata": { "name": "notes.example.com" }, "spec": spec, "status": status });
    check(admin, http_request(&format!("POST {DEFINITIONS}")).json(&definition), 201, "").await;
    let established = http_request(&format!("PATCH {DEFINITIONS}/notes.example.com/status"));
    check(admin, established.json(&definition).with("content-type", "application/merge-patch+json"), 200, "True").await;
}

async fn redefine(admin: &mut Connection, versions: Value) {
    let patch = http_request(&format!("PATCH {DEFINITIONS}/notes.example.com"))
        .json(&json!({ "spec": { "versions": versions } }));
    check(admin, patch.with("content-type", "application/merge-patch+json"), 200, "notes").await;
}

/// Returns a CRD version with these properties.
pub(crate) fn version(name: &str, stored: bool, properties: Value) -> Value {
    let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": properties } });
    json!({ "name": name, "served": true, "storage": stored, "schema": schema })
}

fn note(name: &str, version: &str, fields: &Value) -> Value {
    let mut note = fields.clone();
    note["apiVersion"] = format!("example.com/{version}").into();
    note["kind"] = "Note".into();
    note["metadata"] = json!({ "name": name });
    note
}

#[tokio::test]
async fn stored_objects_are_read_with_current_schema() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let text = json!({ "type": "string" });
    define(&mut admin, json!([version("v1", true, json!({ "a": text, "b": text }))])).await;
    let notes = "/apis/example.com/v1/notes";
    let old = note("old", "v1", &json!({ "a": "A" }));
    check(&mut admin, http_request(&format!("POST {notes}")).json(&old), 201, r#"{"a":"A","apiVersion""#).await;
    let later = json!({ "b": { "type": "string", "default": "B" } });
    redefine(&mut admin, json!([version("v1", true, later)])).await;
    let now = r#"{"apiVersion":"example.com/v1","b":"B","kind":"Note""#;
    for path in ["/old", "", "?watch=1&timeoutSeconds=1"] {
        check(&mut admin, http_request(&format!("GET {notes}{path}")), 200, now).await;
    }
}

#[tokio::test]
async fn a_version_that_is_no_longer_served_takes_its_metric_series_with_it() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let stored = version("v1", true, json!({}));
    define(&mut admin, json!([stored, version("v2", false, json!({}))])).await;
    for name in ["v1", "v2"] {
        check(&mut admin, http_request(&format!("GET /apis/example.com/{name}/notes")), 200, "").await;
    }

    let series = |name: &str| format!(r#"group="example.com",version="{name}",resource="notes""#);
    check(&mut admin, http_request("GET /metrics"), 200, &series("v2")).await;
    check(&mut admin, http_request("GET /metrics"), 200, "apiserver_client_certificate_expiration_seconds_count").await;

    redefine(&mut admin, json!([stored])).await;
    let removal = async {
        while check(&mut admin, http_request("GET /metrics"), 200, &series("v1")).await.text().contains(&series("v2")) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(20), removal).await.expect("the series are deleted");
}

#[tokio::test]
async fn each_version_uses_its_own_schema() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let text = json!({ "type": "string" });
    let one = json!({ "a": text, "b": text });
    let two = json!({ "b": text, "c": text });
    define(&mut admin, json!([version("v1", true, one.clone()), version("v2", false, two.clone())])).await;
    let at = |version: &str, rest: &str| format!("/apis/example.com/{version}/notes{rest}");
    let first = note("first", "v1", &json!({ "a": "A", "b": "B" }));
    check(&mut admin, http_request(&format!("POST {}", at("v1", ""))).json(&first), 201, "first").await;
    let of_two = r#"{"apiVersion":"example.com/v2","b":"B","kind":"Note""#;
    check(&mut admin, http_request(&format!("GET {}", at("v2", "/first"))), 200, of_two).await;
    redefine(&mut admin, json!([version("v1", false, one), version("v2", true, two)])).await;
    check(&mut admin, http_request(&format!("GET {}", at("v2", "/first"))), 200, of_two).await;
    check(&mut admin, http_request(&format!("GET {}", at("v2", ""))), 200, of_two).await;
}

#[tokio::test]
async fn stored_versions_are_defaulted_in_the_status_and_checked_with_the_spec() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    define(&mut admin, json!([{ "name": "v1", "served": true, "storage": true, "schema": schema }])).await;
    let patch = |subresource: &str, body: Value| {
        let request = http_request(&format!("PATCH {DEFINITIONS}/notes.example.com{subresource}"));
        request.json(&body).with("content-type", "application/merge-patch+json")
    };
    let stored = |versions: Value| patch("/status", json!({ "status": { "storedVersions": versions } }));
    check(&mut admin, stored(Value::Null), 200, r#""storedVersions":["v1"]"#).await;
    check(&mut admin, stored(json!(["v0"])), 200, r#""storedVersions":["v0"]"#).await;
    let rename = json!({ "spec": { "names": { "shortNames": ["n"] } } });
    check(&mut admin, patch("", rename), 422, "v0 was previously a storage version").await;
}

#[tokio::test]
async fn apply_creates_no_object_of_a_terminating_definition() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    define(&mut admin, json!([version("v1", true, json!({ "a": { "type": "string" } }))])).await;
    let notes = "/apis/example.com/v1/notes";
    let apply = |name: &str, text: &str| {
        let request = http_request(&format!("PATCH {notes}/{name}?fieldManager=test"));
        request.json(&note(name, "v1", &json!({ "a": text }))).with("content-type", "application/apply-patch+yaml")
    };
    check(&mut admin, apply("old", "A"), 201, "").await;

    // The definition stays, because the controller that removes its finalizer does not run here.
    check(&mut admin, http_request(&format!("DELETE {DEFINITIONS}/notes.example.com")), 200, "").await;
    let post = || http_request(&format!("POST {notes}?dryRun=All")).json(&note("new", "v1", &json!({})));
    while admin.send(post()).await.code == 201 {
        tokio::task::yield_now().await;
    }

    check(&mut admin, post(), 405, "is terminating").await;
    check(&mut admin, apply("new", "A"), 403, "is terminating").await;
    check(&mut admin, apply("old", "B"), 200, r#""a":"B""#).await;
}

#[tokio::test]
async fn defaults_are_limited_per_write() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let text = json!({ "type": "string", "default": "a".repeat(100_000) });
    let list = json!({ "type": "array", "items": { "type": "object", "properties": { "text": text } } });
    define(&mut admin, json!([version("v1", true, json!({ "list": list }))])).await;
    let notes = "/apis/example.com/v1/notes";
    let with_items = |count: usize| note("a", "v1", &json!({ "list": vec![json!({}); count] }));
    let too_large = "the defaults of the schema add more than 1572864 bytes";

    // Defaulting runs more than once in a write, and each run must not get a limit of its own.
    check(&mut admin, http_request(&format!("POST {notes}")).json(&with_items(16)), 422, too_large).await;
    check(&mut admin, http_request(&format!("POST {notes}")).json(&with_items(1)), 201, "").await;
    for media in ["application/merge-patch+json", "application/apply-patch+yaml"] {
        let query = if media.contains("apply") { "?fieldManager=a&force=true" } else { "" };
        let patch = http_request(&format!("PATCH {notes}/a{query}")).json(&with_items(16));
        check(&mut admin, patch.with("content-type", media), 422, too_large).await;
    }
}
