//! Derives the edits without which the user's manifests would be rejected in the target, or would undo the import.

use api::kinds::persistent_volume::PROVISIONED_BY;
use api::kinds::storage_class;
use api::meta;
use api_json::{Value, json};

use crate::draft::Draft;
use crate::model::ManifestEdit;
use crate::object::{ObjectId, built_in_kind, difference, is_custom, remove, template};
use crate::portable::portable;
use crate::selection::Release;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The fields that the import may change in a StorageClass. Most are immutable.
const CLASS_FIELDS: &[&str] =
    &["allowedTopologies", "mountOptions", "parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"];

/// `classes` are the StorageClasses that were selected, including those that the target already has.
pub(crate) fn list(draft: &Draft<'_>, classes: &[&Value]) -> Vec<ManifestEdit> {
    let mut edits = Vec::new();

    for (id, original) in draft.source.iter().filter(|(_, object)| has_manifest(object)) {
        if draft.replaced.contains(id) {
            // An add-on's other objects are in the same manifests as these.
            let is_main = is_custom(original) || template(original).is_some() || id.kind == "IngressClass";
            if is_main && draft.includes(&id.namespace) {
                edits.push(ManifestEdit { object: id.clone(), patch: None });
            }
            continue;
        }

        let imported = match draft.moves.get(id) {
            Some(moved) => Some(&moved.object),
            None if classes.iter().any(|class| ObjectId::of(class) == *id) => draft.target.get(id),
            None => None,
        };
        if let Some(patch) = imported.and_then(|imported| patch(original, imported)) {
            edits.push(ManifestEdit { object: id.clone(), patch: Some(patch) });
        }
    }
    edits
}

/// Returns whether kubectl, Helm or a GitOps tool wrote an object.
fn has_manifest(object: &Value) -> bool {
    if meta::controller_of(object).is_some() {
        return false;
    }

    let is_author = |entry: &Value| entry["operation"] == "Apply" || entry["manager"] == "kubectl-create";
    meta::annotation(object, LAST_APPLIED).is_some()
        || Release::of(object).is_some()
        || meta::managed_fields(object).iter().any(is_author)
}

/// Returns the merge patch that makes a manifest of `original` agree with `imported`, or `None` if it needs no edit.
fn patch(original: &Value, imported: &Value) -> Option<Value> {
    let mut patch = difference(&portable(original), imported);
    remove(&mut patch, "", &["status"]);

    match built_in_kind(original) {
        // Only the binding changes, which no manifest has.
        "PersistentVolumeClaim" => return None,
        "PersistentVolume" => {
            patch["metadata"] = json!({});
            if meta::annotation(original, PROVISIONED_BY).is_some() && patch["spec"]["csi"].is_object() {
                patch["metadata"]["annotations"][PROVISIONED_BY] = json!(meta::annotation(imported, PROVISIONED_BY));
            }
            remove(&mut patch, "/spec", &["claimRef"]);
        }
        "StorageClass" => {
            patch.as_object_mut()?.retain(|field, _| CLASS_FIELDS.contains(&field.as_str()));
            if storage_class::is_default(original) && !storage_class::is_default(imported) {
                patch["metadata"] = json!({ "annotations": { (storage_class::DEFAULT_ANNOTATION): null } });
            }
        }
        "Service" if !sets_cluster_address(original) => {
            remove(&mut patch, "/spec", &["clusterIP", "clusterIPs", "ipFamilies"]);
        }
        _ => {}
    }

    let empty = json!({});
    let empty_annotations = json!({ "annotations": {} });
    patch.as_object_mut()?.retain(|_, value| *value != empty && *value != empty_annotations);
    (patch != empty).then_some(patch)
}

/// An address that the API server assigned has no field manager.
fn sets_cluster_address(service: &Value) -> bool {
    meta::managed_fields(service).iter().any(|entry| entry["fieldsV1"]["f:spec"]["f:clusterIP"].is_object())
}
