//! Chooses the objects that move.

mod components;
mod dependencies;
mod ingress_controllers;
pub(crate) mod parts;
mod system;

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use api_json::Value;
pub(crate) use parts::Release;
pub use system::reads_kind;

use crate::draft::{Arrival, Draft, Move};
use crate::model::Severity;
use crate::object::{ObjectId, built_in_id, built_in_kind, called_services, is_custom, is_history};
use crate::portable::portable;
use crate::review::unknown_kind;

/// Fills the draft with the applications' objects in the chosen namespaces, and those that they depend on.
pub(crate) fn select(draft: &mut Draft<'_>) {
    check_options(draft);

    let mut candidates = applications(draft);
    if !draft.options.namespaces.is_empty() {
        let needed = dependencies::of_namespaces(draft, &candidates);
        candidates.retain(|id, _| needed.contains(id));
    }

    for (id, original) in candidates {
        let Some(resource) = draft.source.resource(original) else {
            draft.findings.fail(original, format!("stays behind: {}", unknown_kind(original).message));
            continue;
        };

        let mut object = portable(original);
        // Without the status subresource, the status is an ordinary field.
        if is_custom(original) && !original["status"].is_null() {
            object["status"] = original["status"].clone();
        }
        draft.moves.insert(id, Move { resource, original, object, arrival: Arrival::New });
    }

    check_prerequisites(draft);
}

fn check_options(draft: &mut Draft<'_>) {
    for namespace in &draft.options.namespaces {
        let id = built_in_id("Namespace", "", namespace);
        if draft.source.get(&id).is_none() {
            draft.findings.add(Severity::Blocker, id, "does not exist in the source; correct --namespace");
        }
    }

    let known: BTreeSet<String> = draft.source.iter().map(|(id, _)| id.to_string()).collect();
    for unknown in draft.options.skip.difference(&known) {
        let (kind, name) = unknown.split_once('/').unwrap_or((unknown, ""));
        let message = "matches no object in the source; --skip takes the full kind, as in Deployment/shop/web";
        draft.findings.add(Severity::Blocker, built_in_id(kind, "", name), message);
    }
}

/// Returns the objects of all namespaces that belong to neither the source itself nor a component that Mesh replaces.
fn applications<'a>(draft: &mut Draft<'a>) -> BTreeMap<ObjectId, &'a Value> {
    let mut left = system::objects(draft);
    draft.replaced = &components::replaced(draft) - &left;
    left.extend(draft.replaced.iter().cloned());

    let mut candidates = BTreeMap::new();
    for (id, object) in draft.source.iter() {
        if left.contains(id) || is_skipped(draft, object) {
            continue;
        }

        // Claims and Secrets move even without their owner, because they cannot be generated again.
        let follows_owner = is_history(object) || built_in_kind(object) == "Job";
        let stays = |owner: &Value| left.contains(&ObjectId::of(owner)) || is_skipped(draft, owner);
        if !follows_owner || !draft.source.controllers(object).take(1).any(stays) {
            candidates.insert(id.clone(), object);
        }
    }
    candidates
}

/// Skipping a Namespace skips everything in it.
fn is_skipped(draft: &Draft<'_>, object: &Value) -> bool {
    let names = [ObjectId::of(object).to_string(), format!("Namespace/{}", meta::namespace(object))];
    names.iter().any(|name| draft.options.skip.contains(name))
}

/// Reports the objects whose CRD or webhook server neither moves nor exists in the target.
fn check_prerequisites(draft: &mut Draft<'_>) {
    let is_missing = |id: &ObjectId| !draft.moves.contains_key(id) && draft.target.get(id).is_none();

    for (id, moved) in &draft.moves {
        let definition = draft.source.definition(moved.original).map(ObjectId::of);
        for missing in called_services(moved.original).into_iter().chain(definition).filter(is_missing) {
            // Objects are written in their storage version, which needs no conversion.
            if id.kind == "CustomResourceDefinition" {
                draft.findings.warn(moved.original, format!("serves only one version until {missing} is imported"));
            } else {
                let message = format!("needs {missing}, which does not move; import that too, or add --skip {id}");
                draft.findings.block(moved.original, message);
            }
        }
    }
}
