//! Finds the objects that an earlier import completed, and that no longer match the source.
//!
//! The import never overwrites them, because the target's version may be the only copy of a change.

use std::collections::BTreeSet;

use api::meta;
use api_json::{Value, json};

use super::content;
use crate::draft::{Draft, PENDING};
use crate::object::{built_in_kind, remove, template};
use crate::portable::{is_token, portable};
use crate::volumes::is_share;
use crate::workloads::is_record;

/// The fields of a Service that the target assigns or the import changes.
const SERVICE_ADDRESSES: &[&str] = &["clusterIP", "clusterIPs", "ipFamilies", "loadBalancerClass", "loadBalancerIP"];

/// Reports each such object: as a risk if workloads of its namespace are about to move, and otherwise as a warning.
pub(super) fn report(draft: &mut Draft<'_>) {
    let workloads = draft.moves.values().filter(|moved| template(moved.original).is_some());
    let starting: BTreeSet<&str> = workloads.map(|moved| meta::namespace(moved.original)).collect();

    for (id, existing) in draft.target.iter() {
        let is_complete = draft.imported(existing).is_some() && meta::annotation(existing, PENDING).is_none();
        let is_chosen = id.namespace.is_empty() || draft.includes(&id.namespace);
        if !is_complete || !is_chosen || is_record(existing) || draft.options.skip.contains(&id.to_string()) {
            continue;
        }

        let message = match draft.source.get(id) {
            None => "is left in Mesh from an earlier import, but the source has deleted it",
            Some(original) if differs(original, existing) => {
                "is left in Mesh from an earlier import, and differs from the source's"
            }
            Some(_) => continue,
        };

        // A namespace that already runs in the target is expected to change there.
        let namespace = existing["spec"]["claimRef"]["namespace"].as_str().unwrap_or(&id.namespace);
        if starting.contains(namespace) {
            let advice = "update it in Mesh, or delete it there if you no longer need that copy";
            draft.assessment.add(id, existing, format!("{message}; {advice}"));
        } else {
            draft.findings.warn(existing, format!("{message}; Mesh keeps its copy"));
        }
    }
}

/// Whether the source's object and its earlier copy differ in a way that the import itself does not cause.
fn differs(original: &Value, existing: &Value) -> bool {
    match built_in_kind(original) {
        "PersistentVolume" => {
            let fields = ["csi", "mountOptions", "nfs"];
            is_share(api_views::PersistentVolume::of(original))
                && fields.iter().any(|field| original["spec"][*field] != existing["spec"][*field])
        }
        // The import changes these in one of the clusters. The journal lists the workloads and claims of a rollback.
        "PersistentVolumeClaim" | "StorageClass" => false,
        kind if is_token(original) || !kind.is_empty() && template(original).is_some() => false,
        _ => comparable(original) != comparable(existing),
    }
}

/// Returns the parts of an object that should be equal in both clusters.
fn comparable(object: &Value) -> Value {
    let mut content = content(&portable(object));
    content["labels"] = object["metadata"]["labels"].clone();

    match built_in_kind(object) {
        "Service" => remove(&mut content, "/spec", SERVICE_ADDRESSES),
        // An Ingress keeps its authentication in annotations.
        "Ingress" => {
            let settings = meta::annotations(object).filter(|(key, _)| !key.contains("mesh.dev/"));
            content["annotations"] = settings.map(|(key, value)| json!([key, value])).collect();
        }
        _ => {}
    }
    content
}
