//! Upstream's warnings about deprecated and removed PersistentVolume fields.

use api_json::Value;

use super::super::pod::warnings::RENAMED;
use super::super::read::{items, text};
use super::fit::CLASS_ANNOTATION;
use crate::field::Path;
use crate::meta;

/// The legacy mount options annotation.
pub(super) const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// Annotations that were replaced by fields.
const ANNOTATIONS: &[(&str, &str, &str)] =
    &[(CLASS_ANNOTATION, "v1.8", "storageClassName"), (MOUNT_OPTIONS, "v1.31", "mountOptions")];

/// Removed sources: field, name in messages, version of deprecation, and version of removal.
const REMOVED_SOURCES: &[(&str, &str, &str, &str)] = &[
    ("cephfs", "cephfs", "v1.28", "v1.31"),
    ("photonPersistentDisk", "photonPersistentDisk", "v1.11", "v1.16"),
    ("rbd", "rbd", "v1.28", "v1.31"),
    ("scaleIO", "scaleIO", "v1.16", "v1.22"),
    ("storageos", "storageOS", "v1.22", "v1.25"),
    ("glusterfs", "glusterfs", "v1.25", "v1.26"),
];

/// Returns the warnings for a volume.
pub(super) fn of(volume: &Value) -> Vec<String> {
    let mut messages = annotations(volume, ANNOTATIONS);
    let spec = Path::new("spec");

    if text(volume, "/spec/persistentVolumeReclaimPolicy") == "Recycle" {
        let path = spec.child("persistentVolumeReclaimPolicy");
        messages.push(format!("{path}: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning."));
    }

    let affinity = spec.child("nodeAffinity");
    let required = affinity.child("required");
    let list = required.child("nodeSelectorTerms");
    for (index, term) in items(volume, "/spec/nodeAffinity/required/nodeSelectorTerms").iter().enumerate() {
        let path = list.index(index);
        let list = path.child("matchExpressions");
        for (index, expression) in items(term, "/matchExpressions").iter().enumerate() {
            for (label, since, replacement) in RENAMED.iter().filter(|(label, ..)| text(expression, "/key") == *label) {
                let path = list.index(index);
                messages.push(format!(
                    "{}: {label} is deprecated since {since}; use {replacement:?} instead",
                    path.child("key")
                ));
            }
        }
    }

    for (_, name, since, removed) in REMOVED_SOURCES.iter().filter(|(field, ..)| volume["spec"].get(*field).is_some()) {
        messages.push(format!("{}: deprecated in {since}, non-functional in {removed}+", spec.child(name)));
    }

    messages
}

/// Warns about annotations that were replaced by fields. Each entry is an annotation, its version of deprecation, and
/// the field.
pub(in crate::kinds) fn annotations(object: &Value, all: &[(&str, &str, &str)]) -> Vec<String> {
    let metadata = Path::new("metadata");
    let path = metadata.child("annotations");
    let used = all.iter().filter(|(name, ..)| meta::annotation(object, name).is_some());
    used.map(|(name, since, field)| {
        format!("{}: deprecated since {since}; use {field:?} attribute instead", path.key(name))
    })
    .collect()
}
