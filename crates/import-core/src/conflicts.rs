//! Compares the objects that move with those that the target already has.

mod leftovers;

use api::kinds::read::items;
use api::meta;
use api_json::Value;

use crate::draft::{Arrival, Draft, Move, PENDING};
use crate::model::Severity;
use crate::object::{SYSTEM_NAMESPACE, built_in_id, built_in_kind, is_custom, is_history, remove, template};
use crate::portable::is_token;
use crate::selection::Release;
use crate::workloads::is_record;

/// Sets how each object arrives, and drops those that need not or cannot be written.
pub(crate) fn resolve(draft: &mut Draft<'_>) {
    let moves = std::mem::take(&mut draft.moves);
    if draft.source.cluster_id() == draft.target.cluster_id() {
        let id = built_in_id("Namespace", "", SYSTEM_NAMESPACE);
        draft.findings.add(Severity::Blocker, id, "the source and the target are the same cluster; correct --from");
        return;
    }

    report_withdrawn(draft);

    for (id, moved) in moves {
        let Some(arrival) = arrival(draft, &moved) else { continue };

        if is_token(moved.original) {
            draft.findings.warn(moved.original, "gets a new token; give it to the clients outside the cluster");
        }
        draft.moves.insert(id, Move { arrival, ..moved });
    }

    leftovers::report(draft);
}

/// Reports the objects that an unfinished import created, and that the source has deleted since.
fn report_withdrawn(draft: &mut Draft<'_>) {
    for (id, object) in draft.target.iter() {
        let is_pending = meta::annotation(object, PENDING).is_some() && draft.imported(object).is_some();
        let is_relevant = id.namespace.is_empty() || draft.includes(&id.namespace);

        // Revisions inherit their workload's annotations, and its controller prunes them.
        if !is_pending || !is_relevant || is_history(object) || draft.source.get(id).is_some() {
            continue;
        }

        // Jobs expire all the time, and the copy stays suspended. Anything else may grant access that was revoked.
        let severity = if built_in_kind(object) == "Job" { Severity::Warning } else { Severity::Blocker };
        let message = format!(
            "was deleted in the source after the import began; delete it in Mesh too, or keep it by removing its \
             annotation {PENDING}"
        );
        draft.findings.add(severity, id.clone(), message);
    }
}

/// Decides how an object arrives in the target: as a new one, merged into an existing one, or by resuming an earlier
/// import. Returns `None` if the import must not write it, because the target's version stays or a conflict was
/// reported.
fn arrival<'a>(draft: &mut Draft<'a>, moved: &Move<'a>) -> Option<Arrival<'a>> {
    let id = &moved.resource.id;
    let kind = built_in_kind(moved.original);
    let existing = draft.target.get(id);

    if let Some(existing) = existing.filter(|existing| meta::is_being_deleted(existing)) {
        let mut message = "is being deleted in the target; wait until it is gone".to_owned();

        // A rollback stops the operator that would remove it.
        if let Some(finalizer) = meta::finalizers(existing).next().filter(|_| is_custom(existing)) {
            message = format!("{message}, or remove its finalizer {finalizer} there if its operator has stopped");
        }

        draft.findings.block(moved.original, message);
        return None;
    }

    if let Some(imported) = draft.imported(moved.original) {
        if kind == "PersistentVolumeClaim" && draft.has_started(moved.original) {
            draft.findings.warn(moved.original, "was already imported, so its data is not copied again");
        }
        return meta::annotation(imported, PENDING).map(|_| Arrival::Resumed(imported));
    }

    // Once a workload runs in the target, its controller there adds and prunes revisions and runs.
    let is_revision_or_run = is_history(moved.original) || kind == "Job";
    if is_revision_or_run && draft.source.controllers(moved.original).take(1).any(|owner| draft.has_started(owner)) {
        return None;
    }

    // An upgrade in the target rewrites the previous record without its annotations, and prunes older ones.
    if Release::is_record(moved.original) && has_release_started(draft, moved.original) {
        return None;
    }

    let is_default_account = kind == "ServiceAccount" && id.name == "default";
    let Some(existing) = existing else {
        return Some(if is_default_account { Arrival::Merged } else { Arrival::New });
    };

    if kind == "Namespace" || is_default_account {
        return merge(draft, moved, existing);
    }

    if !is_equivalent(&moved.object, existing) {
        let message = format!("already exists in the target; add --skip {id} to keep that one, or remove it there");
        draft.findings.block(moved.original, message);
    } else if kind == "CustomResourceDefinition" && moved.object["spec"]["versions"] != existing["spec"]["versions"] {
        draft.findings.warn(moved.original, "the target keeps its own definition, which drops fields that it lacks");
    }
    None
}

/// Whether the Helm release that `record` describes already runs in the target.
fn has_release_started(draft: &Draft<'_>, record: &Value) -> bool {
    let Some(release) = Release::of(record) else { return false };

    // After a rollback, the user deletes a release's workloads, but may leave its other objects.
    let mut workloads = draft.source.workloads.clone();
    workloads.retain(|workload| Release::of(workload) == Some(release) && !is_record(workload));
    if !workloads.is_empty() {
        return workloads.iter().any(|workload| draft.has_started(workload));
    }

    // A release's roles, bindings and cluster-scoped objects can arrive earlier, with another namespace.
    let mut neighbours = draft.source.iter().filter(|(id, _)| id.namespace == meta::namespace(record));
    neighbours.any(|(id, object)| {
        !id.kind.starts_with("Role") && Release::of(object) == Some(release) && draft.has_started(object)
    })
}

/// Decides about an object that both clusters create by themselves. It may gain fields, but none may change.
fn merge<'a>(draft: &mut Draft<'a>, moved: &Move<'a>, existing: &Value) -> Option<Arrival<'a>> {
    let mut desired = moved.object.clone();
    remove(&mut desired, "/metadata/annotations", &["kubectl.kubernetes.io/last-applied-configuration"]);

    if let Some(field) = differing_field(&desired, existing) {
        draft.findings.block(moved.original, format!("has another value for {field} in the target; make them equal"));
        return None;
    }

    let mut merged = existing.clone();
    crate::object::merge(&mut merged, desired);
    (merged != *existing).then_some(Arrival::Merged)
}

/// Returns the name of a field to which two maps give different values.
fn differing_field<'a>(desired: &'a Value, existing: &Value) -> Option<&'a str> {
    desired.as_object()?.iter().find_map(|(name, value)| {
        let other = existing.get(name.as_str()).filter(|other| *other != value)?;
        if value.is_object() { differing_field(value, other) } else { Some(name.as_str()) }
    })
}

/// Returns whether the target's object can take the place of the source's.
fn is_equivalent(desired: &Value, existing: &Value) -> bool {
    match built_in_kind(desired) {
        // Equal specs say nothing about the data.
        "PersistentVolume" | "PersistentVolumeClaim" => false,
        _ if template(desired).is_some() => false,
        "StorageClass" => desired["provisioner"] == existing["provisioner"],
        "CustomResourceDefinition" => {
            let is_served = |version: &Value| {
                let mut versions = items(existing, "/spec/versions").iter();
                versions.any(|other| other["name"] == version["name"] && other["served"] == true)
            };
            let mut stored = items(desired, "/spec/versions").iter().filter(|version| version["storage"] == true);
            desired["spec"]["scope"] == existing["spec"]["scope"] && stored.all(is_served)
        }
        _ => content(desired) == content(existing),
    }
}

/// Returns an object without its metadata and status.
pub(crate) fn content(object: &Value) -> Value {
    let mut content = object.clone();
    remove(&mut content, "", &["metadata", "status"]);
    content
}
