//! StorageClass: a class of storage and its provisioner.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/storage-class-v1/>.

use std::borrow::Borrow;
use std::cmp::Reverse;

use api_json::Value;

use super::columns::{AGE, NAME};
use super::pod::warnings::RENAMED;
use super::read::{is_true, items, text};
use super::{ALL_VERBS, BuiltIn, Column, Hooks, Kind, NameRule, OWNER_INDEXES, Storage};
use crate::field::Path;
use crate::meta;

pub(super) mod validate;

/// StorageClass of storage.k8s.io/v1.
pub static STORAGE_CLASS: Kind = Kind::built_in(&BuiltIn {
    group: "storage.k8s.io",
    version: "v1",
    kind: "StorageClass",
    list_kind: "StorageClassList",
    plural: "storageclasses",
    singular: "storageclass",
    short_names: &["sc"],
    categories: &[],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[],
    type_name: "io.k8s.api.storage.v1.StorageClass",
    storage: Some(Storage { prefix: "storage.k8s.io/storageclasses", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        validate: validate::whole,
        validate_update: validate::update,
        warnings,
        warns_on_update: |_, _| true,
        ..Hooks::NONE
    },
});

/// The annotation that marks the default class.
pub const DEFAULT_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";

/// The legacy name of [`DEFAULT_ANNOTATION`].
const DEFAULT_ANNOTATION_BETA: &str = "storageclass.beta.kubernetes.io/is-default-class";

/// The provisioner name of classes whose volumes are created manually.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The name of Mesh's built-in provisioner and CSI driver. Its volumes are directories on the node of the first pod.
pub const LOCAL: &str = "local.mesh.dev";

/// Annotation on a volume of [`LOCAL`] that a pod has used. Its node then no longer creates the directory if it is missing.
pub const LOCAL_INITIALIZED: &str = "local.mesh.dev/initialized";

/// Annotation on a volume of [`LOCAL`] that was moved or restored, with the name of the node that has the current copy.
pub const LOCAL_NODE: &str = "local.mesh.dev/node";

/// Annotation that keeps pods that use a volume of [`LOCAL`] from being scheduled.
pub const LOCAL_HOLD: &str = "local.mesh.dev/hold";

/// The value of [`LOCAL_HOLD`] during a move.
pub const HOLD_MOVING: &str = "Moving";

/// The value of [`LOCAL_HOLD`] during a restore. It also keeps containers from starting.
pub const HOLD_RESTORING: &str = "Restoring";

/// Annotation on a new volume of [`LOCAL`] with the name of the VolumeSnapshot that it must be filled from.
pub const LOCAL_SOURCE: &str = "local.mesh.dev/source";

/// Annotation on a volume of [`LOCAL`] whose size is enforced where the file system can do so.
pub const LOCAL_LIMITED: &str = "local.mesh.dev/enforce-size";

/// Annotation on a volume of [`LOCAL`] whose pod a drain is waiting for, with the name of the node.
pub const LOCAL_DRAINING: &str = "local.mesh.dev/draining";

/// Annotation on a volume of [`LOCAL`] that says why a drain could not move it.
pub const LOCAL_DRAIN_OBSTACLE: &str = "local.mesh.dev/drain-obstacle";

/// The parameter or annotation of a class whose volumes move when their node is drained.
pub const LOCAL_MOVE_ON_DRAIN: &str = "local.mesh.dev/move-on-drain";

/// Annotation on a volume of [`LOCAL`] with the bytes that it occupies.
pub const LOCAL_USED_BYTES: &str = "local.mesh.dev/used-bytes";

/// Annotation on a volume of [`LOCAL`] with the time of its newest backup.
pub const LOCAL_LAST_BACKUP: &str = "local.mesh.dev/last-backup";

/// Annotation on a volume of [`LOCAL`] with the time at which a backup was last read back.
pub const LOCAL_LAST_VERIFIED: &str = "local.mesh.dev/last-verified";

/// Annotation on a volume of [`LOCAL`] that describes its problems, if it has any.
pub const LOCAL_PROBLEM: &str = "local.mesh.dev/problem";

/// Annotation on a volume of [`LOCAL`] that says why it would be lost with its node.
pub const LOCAL_UNPROTECTED: &str = "local.mesh.dev/unprotected";

/// Annotation on a volume of [`LOCAL`] with the least generation that its directory must have.
pub const LOCAL_GENERATION: &str = "local.mesh.dev/generation";

/// Annotation on a volume of [`LOCAL`] with the name of the node that has a ready copy of it.
pub const LOCAL_REPLICA: &str = "local.mesh.dev/replica";

/// The API group of VolumeSnapshots.
pub const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";

/// The name of the built-in class that uses [`LOCAL`].
pub const LOCAL_CLASS: &str = "local";

/// The name of the built-in class whose volumes fail over to another node.
pub const FAILOVER_CLASS: &str = "local-failover";

const COLUMNS: &[Column] = &[
    Column { cell: |class, _| name(class).into(), ..NAME },
    Column::text("Provisioner", "The provisioner of the class's volumes.", 0, |class, _| {
        text(class, "/provisioner").into()
    }),
    Column::text("ReclaimPolicy", "What happens to a volume when its claim is deleted.", 0, |class, _| {
        text(class, "/reclaimPolicy").into()
    }),
    Column::text("VolumeBindingMode", "When volumes are provisioned and bound.", 0, |class, _| {
        text(class, "/volumeBindingMode").into()
    }),
    Column::text("AllowVolumeExpansion", "Whether volumes can be expanded.", 0, |class, _| {
        is_true(class, "/allowVolumeExpansion").into()
    }),
    AGE,
];

/// Returns whether the class is marked as the default.
#[must_use]
pub fn is_default(class: &Value) -> bool {
    let is_marked = |annotation| meta::annotation(class, annotation) == Some("true");
    is_marked(DEFAULT_ANNOTATION) || is_marked(DEFAULT_ANNOTATION_BETA)
}

/// Returns the default class: the newest one that is marked as default.
#[must_use]
pub fn default_of<C: Borrow<Value>>(classes: impl IntoIterator<Item = C>) -> Option<C> {
    let rank = |class: &C| {
        let class = class.borrow();
        (Reverse(meta::creation_timestamp(class).to_owned()), meta::name(class).to_owned())
    };
    classes.into_iter().filter(|class| is_default(class.borrow())).min_by_key(rank)
}

fn name(class: &Value) -> String {
    format!("{}{}", meta::name(class), if is_default(class) { " (default)" } else { "" })
}

fn default(class: &mut Value) {
    let Some(fields) = class.as_object_mut() else { return };
    fields.entry("reclaimPolicy").or_insert_with(|| "Delete".into());
    fields.entry("volumeBindingMode").or_insert_with(|| "Immediate".into());
}

fn warnings(class: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    let root = Path::new("allowedTopologies");
    for (index, term) in items(class, "/allowedTopologies").iter().enumerate() {
        let path = root.index(index);
        let list = path.child("matchLabelExpressions");
        for (index, expression) in items(term, "/matchLabelExpressions").iter().enumerate() {
            for (_, since, replacement) in RENAMED.iter().filter(|(label, ..)| text(expression, "/key") == *label) {
                messages.push(format!("{}: deprecated since {since}; use {replacement:?} instead", list.index(index)));
            }
        }
    }

    messages
}

#[cfg(test)]
mod tests;
