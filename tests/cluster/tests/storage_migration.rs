//! Tests StorageVersionMigrations: their API, and that they rewrite custom resources through a conversion webhook.
//! Spec: <https://kubernetes.io/docs/tasks/manage-kubernetes-objects/storage-version-migration/>.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Access, Cluster, Connection, Kubectl, eventually, step};
use serde_json::{Value, json};

mod webhook;

use webhook::ConversionWebhook;

/// How long controllers may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(30);

/// How long a blocked migration may take to fail.
const FAILURE_LIMIT: Duration = Duration::from_secs(90);

const GROUP: &str = "/apis/storagemigration.k8s.io/v1";
const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
const JSON: &str = "application/json";

/// The number of custom resources. It is more than one step rewrites.
const OBJECTS: usize = 100;

const STORED_VERSIONS: &str = "get crd tabs.example.com -o jsonpath={.status.storedVersions}{.status.conditions}";

fn migration(name: &str, group: &str, resource: &str) -> Value {
    json!({
        "apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration",
        "metadata": { "name": name, "labels": { "test": name } },
        "spec": { "resource": { "group": group, "resource": resource } },
    })
}

fn migrate(kubectl: &Kubectl, name: &str, group: &str, resource: &str) -> Result<()> {
    kubectl.prints("create -f -", &migration(name, group, resource).to_string(), &["created"]).map(drop)
}

/// Waits until a migration has a condition with all these parts.
fn has_condition(kubectl: &Kubectl, name: &str, kind: &str, parts: &[&str], limit: Duration) -> Result<()> {
    let condition = format!("{{.status.conditions[?(@.type==\"{kind}\")]}}");
    kubectl.becomes(&format!("get storageversionmigration {name} -o jsonpath={condition}"), parts, limit).map(drop)
}

fn succeeds(kubectl: &Kubectl, name: &str) -> Result<()> {
    has_condition(kubectl, name, "Succeeded", &[r#""status":"True""#], LIMIT)
}

/// A connection to the API as the administrator.
struct Api(Connection);

impl Api {
    fn open(cluster: &Cluster) -> Result<Self> {
        let access = Access::new(&fs::read_to_string(cluster.kubeconfig(&cluster.nodes[0]))?)?;
        Ok(Self(Connection::open(&access, access.server, LIMIT)?))
    }

    fn send(&mut self, method: &str, path: &str, media: &str, body: &Value) -> Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.0.request(method, path, media, body.as_bytes())?;
        ensure!(response.code < 300, "{method} {path}: {}", response.json());
        Ok(response.json())
    }

    fn get(&mut self, path: &str) -> Result<Value> {
        self.send("GET", path, JSON, &Value::Null)
    }

    /// Reads, changes and replaces an object. The controller's writes can conflict with that.
    fn update(&mut self, path: &str, change: impl Fn(&mut Value)) -> Result<Value> {
        eventually("an update", LIMIT, || {
            let mut object = self.get(path)?;
            change(&mut object);
            self.send("PUT", path, JSON, &object)
        })
    }
}

/// Covers upstream's conformance test, which sends each verb for a migration of a resource that does not exist.
#[test]
fn migrations_support_all_verbs() {
    let cluster = Cluster::start(1).unwrap();
    let kubectl = cluster.newest(0);
    let mut api = Api::open(&cluster).unwrap();

    step("the resource is discoverable", || {
        let resources = api.get(GROUP)?["resources"].take();
        ensure!(
            resources[0]["name"] == "storageversionmigrations" && resources[0]["namespaced"] == false,
            "{resources}"
        );
        ensure!(resources[1]["name"] == "storageversionmigrations/status", "{resources}");
        Ok(())
    });
    step("a migration is created, updated, watched, listed and deleted", || life_cycle(&cluster, &mut api));
    step("every kind of patch changes the object and its status", || patches(&mut api));
    step("built-in resources are migrated", || {
        for (group, resource) in [("", "namespaces"), ("", "services"), ("rbac.authorization.k8s.io", "clusterroles")] {
            migrate(&kubectl, resource, group, resource)?;
            succeeds(&kubectl, resource)?;
        }
        kubectl
            .prints("get storageversionmigrations", "", &["clusterroles.rbac.authorization.k8s.io", "Succeeded"])
            .map(drop)
    });
}

fn test_condition() -> Value {
    json!({ "type": "Test", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" })
}

fn has_test_condition(migration: &Value) -> bool {
    migration["status"]["conditions"].as_array().is_some_and(|conditions| conditions.contains(&test_condition()))
}

fn life_cycle(cluster: &Cluster, api: &mut Api) -> Result<()> {
    let selected = format!("{MIGRATIONS}?labelSelector=test%3Da");
    let path = format!("{MIGRATIONS}/a");
    let mut watch = Api::open(cluster)?.0;
    watch.follow(&format!("{selected}&watch=1"))?;

    api.send("POST", &format!("{MIGRATIONS}?fieldValidation=Strict"), JSON, &migration("a", "", "foo"))?;
    let updated = api.update(&path, |object| object["metadata"]["labels"]["updated"] = "yes".into())?;
    ensure!(updated["metadata"]["labels"]["updated"] == "yes", "{updated}");

    let updated = api.update(&format!("{path}/status"), |object| {
        let mut conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions.push(test_condition());
        object["status"]["conditions"] = conditions.into();
    })?;
    ensure!(has_test_condition(&updated), "{updated}");

    let listed = api.get(&selected)?["items"].take();
    ensure!(listed.as_array().map(Vec::len) == Some(1) && has_test_condition(&listed[0]), "{listed}");
    api.send("DELETE", &selected, JSON, &Value::Null)?;
    ensure!(api.get(&selected)?["items"] == json!([]), "the collection was not deleted");

    let mut events = Vec::new();
    while events.last().is_none_or(|last| last != "DELETED") {
        let event: Value = serde_json::from_slice(&watch.line()?.context("the watch ended")?)?;
        events.push(event["type"].clone());
    }
    events.dedup();
    ensure!(events == ["ADDED", "MODIFIED", "DELETED"], "{events:?}");
    Ok(())
}

fn patches(api: &mut Api) -> Result<()> {
    let partial = |field: &str, value: Value| {
        let mut patch = json!({
            "apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration", "metadata": { "name": "b" },
        });
        patch[field] = value;
        patch
    };
    let label = partial("metadata", json!({ "name": "b", "labels": { "patched": "yes" } }));
    let status = partial("status", json!({ "conditions": [test_condition()] }));
    let add_label = json!([{ "op": "add", "path": "/metadata/labels/patched", "value": "yes" }]);
    let add_status = json!([{ "op": "add", "path": "/status/conditions", "value": [test_condition()] }]);

    for (media, label, status) in [
        ("application/strategic-merge-patch+json", &label, &status),
        ("application/merge-patch+json", &label, &status),
        ("application/apply-patch+yaml", &label, &status),
        ("application/json-patch+json", &add_label, &add_status),
    ] {
        api.send("POST", MIGRATIONS, JSON, &migration("b", "", "foo"))?;

        let options = "fieldManager=test&fieldValidation=Strict";
        let patched = api.send("PATCH", &format!("{MIGRATIONS}/b?{options}"), media, label)?;
        ensure!(patched["metadata"]["labels"]["patched"] == "yes", "{media}: {patched}");
        let patched = api.send("PATCH", &format!("{MIGRATIONS}/b/status?{options}"), media, status)?;
        ensure!(has_test_condition(&patched), "{media}: {patched}");

        api.send("DELETE", &format!("{MIGRATIONS}/b"), JSON, &Value::Null)?;
    }
    Ok(())
}

/// Stores [`OBJECTS`] custom resources in v1, and then makes v2 the storage version.
fn store_in_old_version(cluster: &Cluster, webhook: &ConversionWebhook) -> Result<()> {
    let definition = |storage: &str| {
        let version = |name: &str, field: &str| {
            let schema = json!({ "type": "object", "properties": { field: { "type": "integer" } } });
            json!({ "name": name, "served": true, "storage": name == storage, "schema": { "openAPIV3Schema": schema } })
        };
        let webhook = json!({ "conversionReviewVersions": ["v1"], "clientConfig": webhook.client_config });
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": "tabs.example.com" },
            "spec": {
                "group": "example.com", "scope": "Namespaced", "names": { "plural": "tabs", "kind": "Tab" },
                "versions": [version("v1", "size"), version("v2", "width")],
                "conversion": { "strategy": "Webhook", "webhook": webhook },
            },
        })
    };

    let kubectl = cluster.newest(0);
    kubectl.prints("apply -f -", &definition("v1").to_string(), &["created"])?;
    kubectl.becomes("get crd tabs.example.com -o wide", &["v1(storage),v2", "true"], LIMIT)?;

    let mut api = Api::open(cluster)?;
    for size in 0..OBJECTS {
        let metadata = json!({ "name": format!("t{size:02}") });
        let tab = json!({ "apiVersion": "example.com/v1", "kind": "Tab", "metadata": metadata, "size": size });
        api.send("POST", "/apis/example.com/v1/namespaces/default/tabs", JSON, &tab)?;
    }

    kubectl.prints("apply -f -", &definition("v2").to_string(), &["configured"])?;
    kubectl.prints(STORED_VERSIONS, "", &[r#"["v1","v2"]"#]).map(drop)
}

#[test]
fn custom_resources_are_migrated_although_the_leader_dies() {
    let mut cluster = Cluster::start(3).unwrap();
    let webhook = ConversionWebhook::start().unwrap();
    let leader = cluster.leader().unwrap();
    let kubectl = cluster.newest((leader + 1) % 3);

    step("objects are stored in an old version", || store_in_old_version(&cluster, &webhook));
    step("a migration reports its progress, and the object that blocks it", || {
        webhook.reject_from(70);
        migrate(&kubectl, "first", "example.com", "tabs")?;
        let blocked = ["/100 not yet migrated: failed to rewrite default/t70", "conversion webhook"];
        has_condition(&kubectl, "first", "Running", &blocked, LIMIT)?;
        kubectl.prints(STORED_VERSIONS, "", &[r#"["v1","v2"]"#, "Migration first is running"]).map(drop)
    });
    step("a second migration of the resource waits", || {
        migrate(&kubectl, "second", "example.com", "tabs")?;
        kubectl.prints("get storageversionmigration second", "", &["Unknown"]).map(drop)
    });
    step("a new leader finishes both", || {
        cluster.nodes[leader].kill9()?;
        webhook.accept_all();
        succeeds(&kubectl, "first")?;
        succeeds(&kubectl, "second")?;
        kubectl.prints(STORED_VERSIONS, "", &[r#"["v2"]"#, "the stored versions have been updated"]).map(drop)
    });
    step("the objects are readable in the new version without the webhook", || {
        webhook.reject_from(0);
        let list: Value = serde_json::from_str(&kubectl.prints("get --raw /apis/example.com/v2/tabs", "", &[])?)?;
        let tabs = list["items"].as_array().context("no items")?;

        let actual: Vec<Value> = tabs.iter().map(|tab| json!([tab["width"], tab["metadata"]["generation"]])).collect();
        let expected: Vec<Value> = (0..OBJECTS).map(|width| json!([width, 1])).collect();
        ensure!(actual == expected, "{list}");
        Ok(())
    });
}

#[test]
fn blocked_migrations_fail() {
    let cluster = Cluster::start(1).unwrap();
    let webhook = ConversionWebhook::start().unwrap();
    let kubectl = cluster.newest(0);

    step("start", || {
        store_in_old_version(&cluster, &webhook)?;
        webhook.reject_from(0);
        migrate(&kubectl, "broken", "example.com", "tabs")?;
        migrate(&kubectl, "unknown", "example.com", "pads")
    });
    step("other resources are migrated meanwhile", || {
        migrate(&kubectl, "other", "", "configmaps")?;
        succeeds(&kubectl, "other")
    });
    step("a broken conversion webhook fails the migration, and the stored versions stay", || {
        let why = ["100/100 not yet migrated: failed to rewrite default/t00", "the test rejects the size 0"];
        has_condition(&kubectl, "broken", "Failed", &why, FAILURE_LIMIT)?;
        kubectl.prints(STORED_VERSIONS, "", &[r#"["v1","v2"]"#, "MigrationFailed"]).map(drop)
    });
    step("an unknown resource fails the migration", || {
        has_condition(&kubectl, "unknown", "Failed", &["pads.example.com", "does not exist"], LIMIT)
    });
}
