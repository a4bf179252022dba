//! The guards of StorageVersionMigrations. The expected results come from upstream's strategy and validation.

use api_json::{Value, json};

use super::{MERGE, assert_field, create, patch};
use crate::cluster::Cluster;
use crate::wire::{Protocol, check, http_request};

const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";

fn status(kind: &str, status: &str) -> Value {
    let condition = json!({
        "type": kind, "status": status, "reason": "Test", "message": "", "lastTransitionTime": "2001-02-03T04:05:06Z",
    });
    json!({ "status": { "resourceVersion": "5", "conditions": [condition] } })
}

#[tokio::test]
async fn spec_and_status_are_written_separately_and_stay_final() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let (rejection, _) = create(&mut admin, MIGRATIONS, json!({}), 422).await;
    assert_field(&rejection, &("/details/causes/0/field", json!("spec.resource.resource")));

    let mut migration = status("Succeeded", "True");
    migration["spec"] = json!({ "resource": { "resource": "secrets" } });
    let (created, _) = create(&mut admin, MIGRATIONS, migration.clone(), 201).await;
    assert_field(&created, &("/status", json!({})));
    assert_field(&created, &("/spec/resource", json!({ "group": "", "resource": "secrets" })));

    let other_resource = json!({ "spec": { "resource": { "resource": "pods" } } });
    let rejected = |field: &str| ("/details/causes/0/field", json!(field));
    for (path, change, code, expected) in [
        ("a", status("Succeeded", "True"), 200, ("/status", json!({}))),
        ("a", other_resource.clone(), 422, rejected("spec")),
        ("a/status", other_resource, 200, ("/spec/resource/resource", json!("secrets"))),
        ("a/status", json!({ "metadata": { "labels": { "a": "b" } } }), 200, ("/metadata/labels", Value::Null)),
        ("a/status", status("Running", "Maybe"), 422, rejected("status.conditions[0].status")),
        ("a/status", status("Failed", "True"), 200, ("/status/resourceVersion", json!("5"))),
        ("a/status", status("Failed", "False"), 422, rejected("status.conditions")),
        ("a/status", json!({ "status": { "resourceVersion": "6" } }), 422, rejected("status.resourceVersion")),
    ] {
        assert_field(&patch(&mut admin, &format!("{MIGRATIONS}/{path}"), MERGE, &change, code).await, &expected);
    }

    // An update needs a resource version, and never creates a migration.
    for (name, code, reason) in [("a", 422, "must be specified for an update"), ("b", 404, "NotFound")] {
        migration["metadata"] = json!({ "name": name });
        check(&mut admin, http_request(&format!("PUT {MIGRATIONS}/{name}")).json(&migration), code, reason).await;
    }
}
