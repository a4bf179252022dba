//! Create and update hooks of custom resources: generation tracking and the status subresource.

use api_json::Value;

use super::Custom;
use crate::kinds::Hooks;
use crate::kinds::read::carry_over;
use crate::meta;

/// Returns the hooks for a custom kind. With a status subresource, writes to the main resource cannot change `status`.
pub(super) fn of(custom: &'static Custom, has_status: bool) -> Hooks {
    let own = Hooks {
        custom: Some(custom),
        unconditional_update: false,
        warnings,
        warns_on_update: |new, old| {
            unqualified_finalizers(new).any(|name| !meta::finalizers(old).any(|known| known == name))
        },
        ..Hooks::NONE
    };

    if has_status {
        Hooks { prepare_create: new_without_status, prepare_update: preserve_status, ..own }
    } else {
        Hooks { prepare_create: |object, _| meta::set_generation(object, 1), prepare_update: bump_generation, ..own }
    }
}

fn unqualified_finalizers(object: &Value) -> impl Iterator<Item = &str> {
    meta::finalizers(object).filter(|name| !name.contains('/') && !["orphan", "foregroundDeletion"].contains(name))
}

fn warnings(object: &Value) -> Vec<String> {
    const ADVICE: &str = "prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts \
                          with other finalizer writers";
    unqualified_finalizers(object).map(|name| format!("metadata.finalizers: {name:?}: {ADVICE}")).collect()
}

fn new_without_status(object: &mut Value, _: &crate::kinds::Ctx) {
    meta::set_generation(object, 1);
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
}

fn preserve_status(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
    bump_generation(new, old);
}

/// Increments the generation if anything outside `metadata` changed.
pub(super) fn bump_generation(new: &mut Value, old: &Value) {
    let content = |object: &Value| {
        let fields = object.as_object().into_iter().flatten();
        fields
            .filter(|(name, _)| *name != "metadata")
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect::<Vec<_>>()
    };

    if content(new) != content(old) {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}
