//! Access modes, volume modes and class names, shared by volumes, claims and claim templates.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#access-modes>.

use api_json::Value;

use super::super::read::items;
use crate::field::{Errors, Path};
use crate::names;

/// Access modes and their abbreviations, in display order.
const SHORT: &[(&str, &str)] =
    &[("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];

/// Access modes in the order that error messages list them.
const MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];

/// The access mode that cannot be combined with others.
const EXCLUSIVE_MODE: &str = "ReadWriteOncePod";

/// The valid values of `volumeMode`.
const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];

/// The default `volumeMode`.
pub(in crate::kinds) const FILESYSTEM: &str = "Filesystem";

/// The cell for an unset value.
pub(in crate::kinds) const UNSET: &str = "<unset>";

/// Formats access modes as `RWO,ROX`.
#[must_use]
pub(in crate::kinds) fn abbreviations(object: &Value, pointer: &str) -> String {
    let modes = items(object, pointer);
    let has = |mode: &str| modes.iter().any(|one| one == mode);
    SHORT.iter().filter(|(mode, _)| has(mode)).map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

/// Validates the access modes of a spec.
pub(in crate::kinds) fn check(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let path = path.child("accessModes");
    let modes = items(spec, "/accessModes").iter().filter_map(Value::as_str);
    for mode in modes.clone().filter(|mode| !MODES.contains(mode)) {
        errors.not_supported(&path, mode, MODES);
    }

    let mut known = modes.filter(|mode| MODES.contains(mode));
    if known.clone().any(|mode| mode == EXCLUSIVE_MODE) && known.any(|mode| mode != EXCLUSIVE_MODE) {
        errors.forbidden(&path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Validates the `volumeMode` of a spec.
pub(in crate::kinds) fn check_volume_mode(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mode = spec.get("volumeMode").and_then(Value::as_str).filter(|mode| !VOLUME_MODES.contains(mode));
    if let Some(mode) = mode {
        errors.not_supported(&path.child("volumeMode"), mode, VOLUME_MODES);
    }
}

/// Validates the class name in `field`, if it is set.
pub(in crate::kinds) fn check_class(spec: &Value, field: &str, path: &Path<'_>, errors: &mut Errors) {
    let name = spec.get(field).and_then(Value::as_str).unwrap_or_default();
    let problems = if name.is_empty() { Vec::new() } else { names::dns1123_subdomain(name) };
    for why in problems {
        errors.invalid(&path.child(field), name, why);
    }
}
