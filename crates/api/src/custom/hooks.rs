//! Create and update hooks of custom resources: generation tracking and the status subresource.

use api_json::Value;

use crate::kinds::read::carry_over;
use crate::kinds::workload::scale;
use crate::kinds::{Hooks, Subresource, writable};
use crate::meta;

/// The hooks of a custom kind whose `status` is an ordinary field.
pub(super) const WITHOUT_STATUS: Hooks = Hooks {
    prepare_create: |object, _| meta::set_generation(object, 1),
    prepare_update: bump_generation,
    unconditional_update: false,
    warnings,
    warns_on_update: |new, old| {
        unqualified_finalizers(new).any(|name| !meta::finalizers(old).any(|known| known == name))
    },
    ..Hooks::NONE
};

/// With a status subresource, writes to the main resource cannot change `status`.
pub(super) const WITH_STATUS: Hooks =
    Hooks { prepare_create: new_without_status, prepare_update: preserve_status, ..WITHOUT_STATUS };

/// Returns the subresources that a CRD enables.
pub(super) fn subresources(has_status: bool, has_scale: bool) -> &'static [Subresource] {
    const STATUS: Subresource = Subresource::status("", "", writable::STATUS_ONLY);
    const SCALE: Subresource = scale::subresource(bump_generation);

    match (has_status, has_scale) {
        (true, true) => &[STATUS, SCALE],
        (true, false) => &[STATUS],
        (false, true) => &[SCALE],
        (false, false) => &[],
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
fn bump_generation(new: &mut Value, old: &Value) {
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
