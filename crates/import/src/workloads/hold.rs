//! Decides how to stop a workload or protect a volume, and how to undo that.

use api::meta;
use api_json::{Value, json};
use import_core::Resource;
use serde::{Deserialize, Serialize};

/// No node has this label, so a DaemonSet that requires it has no pods.
const STOPPED_LABEL: &str = "mesh.dev/stopped-by-import";

/// A reversible change to one object. It is stored in the journal.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hold {
    pub(crate) resource: Resource,
    pub(crate) uid: String,
    pub(crate) wave: Wave,
    /// Whether the workload had all its pods ready, so that the same can be expected when it starts.
    was_ready: bool,
    /// Whether it had any ready pod.
    #[serde(default)]
    was_serving: bool,
    changes: Vec<Change>,
    generation: i64,
    managed_fields: Vec<Value>,
}

/// The order in which holds apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Wave {
    /// A retained volume keeps its data even if some controller reacts to the stop by deleting a claim.
    Volumes,
    /// Workloads without an owner, which include the operators.
    Independent,
    /// Workloads that a running operator would start again.
    Owned,
    /// Workloads that serve a webhook which must approve the stop of the others.
    WebhookServers,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Change {
    /// The keys that lead from `spec` to the field.
    field: Vec<String>,
    original: Value,
    held: Value,
}

impl Hold {
    pub(crate) fn new(resource: Resource, object: &Value) -> Self {
        let wave = match resource.id.kind.as_str() {
            "PersistentVolume" => Wave::Volumes,
            _ if meta::owner_references(object).is_empty() => Wave::Independent,
            _ => Wave::Owned,
        };

        Self {
            uid: meta::uid(object).to_owned(),
            wave,
            was_ready: is_ready(object),
            was_serving: ready_pods(object) > 0,
            changes: changes(&resource.id.kind, object),
            generation: meta::generation(object),
            managed_fields: meta::managed_fields(object).to_vec(),
            resource,
        }
    }

    /// Returns one merge patch for all changes, so that no controller sees a part of them.
    pub(crate) fn patch(&self) -> Value {
        merge_patch(self.changes.iter().map(|change| (change, &change.held)))
    }

    /// Returns whether a started workload is about as healthy as it was before the stop. Null means that it is missing.
    pub(crate) fn has_recovered(&self, workload: &Value) -> bool {
        if is_ready(workload) {
            return true;
        }

        !self.was_ready && (!self.was_serving || ready_pods(workload) > 0)
    }

    pub(crate) fn is_applied(&self, object: &Value) -> bool {
        self.changes.iter().all(|change| change.is_applied(object))
    }

    /// Returns the merge patch that restores the fields, except those that a user has set since.
    pub(crate) fn undo_patch(&self, object: &Value) -> Value {
        let applied = self.changes.iter().filter(|change| change.is_applied(object));
        merge_patch(applied.map(|change| (change, &change.original)))
    }

    /// Returns the patch that gives the fields back to their managers. Otherwise Helm's next apply would conflict.
    pub(crate) fn ownership_patch(&self, restored: &Value) -> Option<Value> {
        // The hold and its reversal are one generation each. After any other change, the saved managers are outdated.
        let is_otherwise_unchanged =
            meta::uid(restored) == self.uid && meta::generation(restored) <= self.generation + 2;
        let patch = json!({ "metadata": { "managedFields": self.managed_fields } });
        (is_otherwise_unchanged && !self.managed_fields.is_empty()).then_some(patch)
    }
}

impl Change {
    fn is_applied(&self, object: &Value) -> bool {
        *read(object, &self.field) == self.held
    }
}

/// Returns the changes to `spec` that stop a workload, withdraw a Service's address, or protect a volume from deletion.
fn changes(kind: &str, object: &Value) -> Vec<Change> {
    let change = |field: &[&str], held: Value| {
        let field: Vec<String> = field.iter().map(ToString::to_string).collect();
        Change { original: read(object, &field).clone(), field, held }
    };

    // A HorizontalPodAutoscaler ignores a workload that has no replicas.
    let scale_to_zero = change(&["replicas"], 0.into());
    let retain_claims = change(&["persistentVolumeClaimRetentionPolicy", "whenScaled"], "Retain".into());

    match kind {
        "PersistentVolume" => vec![change(&["persistentVolumeReclaimPolicy"], "Retain".into())],
        "CronJob" | "Job" => vec![change(&["suspend"], true.into())],
        "DaemonSet" => vec![change(&["template", "spec", "nodeSelector", STOPPED_LABEL], "true".into())],
        // A node port remains, but the address is no longer announced.
        "Service" => vec![change(&["type"], "NodePort".into()), change(&["loadBalancerSourceRanges"], Value::Null)],
        // The policy is absent only in releases that lack the feature.
        "StatefulSet" if !retain_claims.original.is_null() => vec![scale_to_zero, retain_claims],
        _ => vec![scale_to_zero],
    }
}

fn read<'a>(object: &'a Value, field: &[String]) -> &'a Value {
    field.iter().fold(&object["spec"], |parent, key| &parent[key.as_str()])
}

fn merge_patch<'a>(values: impl Iterator<Item = (&'a Change, &'a Value)>) -> Value {
    let mut patch = json!({});
    for (change, value) in values {
        *change.field.iter().fold(&mut patch["spec"], |parent, key| &mut parent[key.as_str()]) = value.clone();
    }

    patch
}

/// Returns whether a workload's controller has seen its spec, and all its pods are ready. Jobs are never ready.
fn is_ready(workload: &Value) -> bool {
    let status = &workload["status"];
    let desired = workload["spec"]["replicas"].as_i64().or(status["desiredNumberScheduled"].as_i64());

    status["observedGeneration"].as_i64() >= Some(meta::generation(workload))
        && desired.is_some_and(|desired| ready_pods(workload) >= desired)
}

fn ready_pods(workload: &Value) -> i64 {
    let status = &workload["status"];
    status["readyReplicas"].as_i64().or(status["numberReady"].as_i64()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use api::patch::merge_parsed;

    use super::*;
    use crate::cluster::core;

    fn stateful_set(replicas: i64, when_scaled: &str) -> Value {
        json!({ "replicas": replicas, "persistentVolumeClaimRetentionPolicy": { "whenScaled": when_scaled } })
    }

    #[test]
    fn stops_each_kind_and_restores_it() {
        let selector = |labels: Value| json!({ "template": { "spec": { "nodeSelector": labels } } });
        let policy = |policy: &str| json!({ "persistentVolumeReclaimPolicy": policy });
        let cases = [
            ("Deployment", json!({ "replicas": 3 }), json!({ "replicas": 0 })),
            ("StatefulSet", stateful_set(2, "Delete"), stateful_set(0, "Retain")),
            ("StatefulSet", json!({ "replicas": 1 }), json!({ "replicas": 0 })),
            ("DaemonSet", selector(json!({ "a": "b" })), selector(json!({ "a": "b", STOPPED_LABEL: "true" }))),
            ("Job", json!({}), json!({ "suspend": true })),
            ("CronJob", json!({ "suspend": true }), json!({ "suspend": true })),
            ("PersistentVolume", policy("Delete"), policy("Retain")),
        ];

        for (kind, original, stopped) in cases {
            let mut object = json!({ "spec": original });
            let hold = Hold::new(core(kind, "shop", "web"), &object);

            merge_parsed(&mut object, &hold.patch());
            assert_eq!(object["spec"], stopped, "{kind}");
            assert!(hold.is_applied(&object), "{kind}");

            let undo = hold.undo_patch(&object);
            merge_parsed(&mut object, &undo);
            assert_eq!(object["spec"], original, "{kind}");
        }
    }

    #[test]
    fn never_scales_down_a_set_that_a_user_has_started() {
        let hold = Hold::new(core("StatefulSet", "shop", "db"), &json!({ "spec": stateful_set(2, "Delete") }));
        let started = json!({ "spec": stateful_set(5, "Retain") });

        assert!(!hold.is_applied(&started));
        assert!(hold.undo_patch(&started)["spec"].get("replicas").is_none());
    }

    #[test]
    fn a_workload_that_served_must_serve_again() {
        let with_ready = |pods: i64| json!({ "spec": { "replicas": 3 }, "status": { "observedGeneration": 1, "readyReplicas": pods } });

        for (before, after, expected) in [(3, 3, true), (3, 2, false), (2, 1, true), (2, 0, false), (0, 0, true)] {
            let hold = Hold::new(core("Deployment", "shop", "web"), &with_ready(before));
            assert_eq!(hold.has_recovered(&with_ready(after)), expected, "{before} {after}");
            assert_eq!(hold.has_recovered(&Value::Null), before == 0);
        }
    }

    #[test]
    fn a_status_of_an_earlier_generation_is_not_ready() {
        for (observed, ready, expected) in [(2, 2, true), (1, 2, false), (2, 1, false)] {
            let status = json!({ "observedGeneration": observed, "readyReplicas": ready });
            let workload = json!({ "metadata": { "generation": 2 }, "spec": { "replicas": 2 }, "status": status });
            assert_eq!(is_ready(&workload), expected);
        }
    }
}
