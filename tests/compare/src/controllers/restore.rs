//! Turns the objects of a finished case into a case that creates them in a new cluster.

use serde_json::Value;

use super::kinds::KINDS;
use super::scenario::{Action, Case, Edit};
use super::side::Objects;
use crate::json::{remove, text};
use crate::seed::case_rng;

/// Returns a case with one step for each kind. The seed decides whether the objects are as `kubectl get` exports them,
/// with references to UIDs that no longer exist, or as a backup tool cleans them.
pub(super) fn case(original: &Case, objects: &Objects, seed: u64) -> Case {
    let is_cleaned = case_rng(seed, &original.name).below(2) == 0;

    let mut steps = Vec::new();
    for kind in KINDS {
        let mut step = Vec::new();
        for (key, object) in objects {
            if object["kind"] == kind.name && is_restored(object) {
                let action = Action::Create(key.clone());
                step.push(Edit { action, with: manifest(object, is_cleaned), matching: String::new(), choice: 0 });
            }
        }
        steps.extend((!step.is_empty()).then_some(step));
    }

    // Nothing can be restored into a namespace that was being deleted.
    let namespace = objects.get(&format!("Namespace/{}", original.name));
    if namespace.is_none_or(|namespace| namespace["metadata"]["deletionTimestamp"].is_string()) {
        steps.clear();
    }

    let label = format!("{} {}", original.name, if is_cleaned { "from a backup" } else { "from an export" });
    Case { name: original.name.clone(), label, steps }
}

fn is_restored(object: &Value) -> bool {
    // Of a restored and a new mirrored slice, the reference keeps either one, and may leave it without an owner.
    let manager = &object["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"];
    object["metadata"]["deletionTimestamp"].is_null() && manager != "endpointslicemirroring-controller.k8s.io"
}

fn manifest(object: &Value, is_cleaned: bool) -> Value {
    let mut object = object.clone();
    remove(&mut object["metadata"], &["uid", "resourceVersion", "creationTimestamp", "generation"]);

    // A Node's status is its kubelet's part of the restore.
    if object["kind"] != "Node" {
        remove(&mut object, &["status"]);
    }

    // This shows whether a controller keeps the restored pod or replaces it.
    if object["kind"] == "Pod" {
        object["metadata"]["annotations"]["restored"] = "true".into();
    }

    if is_cleaned {
        clean(&mut object);
    }
    object
}

/// Removes what refers to the old cluster.
fn clean(object: &mut Value) {
    remove(&mut object["metadata"], &["ownerReferences"]);
    let bindings = ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];
    remove(&mut object["metadata"]["annotations"], &bindings);
    remove(&mut object["metadata"]["annotations"], &["kubernetes.io/service-account.uid"]);

    let uid_labels = ["controller-uid", "batch.kubernetes.io/controller-uid"];
    match text(&object["kind"]) {
        "PersistentVolume" => remove(&mut object["spec"]["claimRef"], &["uid", "resourceVersion"]),
        "Job" => {
            remove(&mut object["spec"], &["selector"]);
            remove(&mut object["spec"]["template"]["metadata"]["labels"], &uid_labels);
        }
        _ => {}
    }
}
