//! Validation of PersistentVolumes and their updates, with upstream's field paths and messages.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/persistent-volume-v1/>.

use api_json::{Value, json};

use super::super::pod::update::difference;
use super::super::pod::validate::remote::{self, Check};
use super::super::pod::validate::scheduling::node_selector;
use super::super::pod::validate::volume;
use super::super::pod::warnings::RENAMED;
use super::super::read::{entries, items, text};
use super::modes;
use super::warnings::MOUNT_OPTIONS;
use crate::field::{Errors, Path};
use crate::kinds::storage_class::{LOCAL, LOCAL_NODE};
use crate::meta;
use crate::quantity::Quantity;

const SPEC: Path<'static> = Path::new("spec");

/// Volume sources in validation order: field, name in error paths, and check.
pub(super) const SOURCES: &[(&str, &str, Check)] = &[
    ("hostPath", "hostPath", volume::host_path),
    // Upstream uses a shorter name in this source's error paths.
    ("gcePersistentDisk", "persistentDisk", remote::gce),
    ("awsElasticBlockStore", "awsElasticBlockStore", remote::aws),
    ("glusterfs", "glusterfs", remote::gluster_volume),
    ("flocker", "flocker", remote::flocker),
    ("nfs", "nfs", volume::nfs),
    ("rbd", "rbd", remote::rbd),
    ("quobyte", "quobyte", remote::quobyte),
    ("cephfs", "cephfs", remote::ceph),
    ("iscsi", "iscsi", remote::iscsi_volume),
    ("cinder", "cinder", remote::cinder_volume),
    ("fc", "fc", remote::fibre),
    ("flexVolume", "flexVolume", remote::flex),
    ("azureFile", "azureFile", remote::azure_file_volume),
    ("vsphereVolume", "vsphereVolume", remote::vsphere),
    ("photonPersistentDisk", "photonPersistentDisk", remote::photon),
    ("portworxVolume", "portworxVolume", remote::portworx),
    ("azureDisk", "azureDisk", remote::azure_disk),
    ("scaleIO", "scaleIO", remote::scale_io),
    ("local", "local", volume::local),
    ("storageos", "storageos", remote::storage_os_volume),
    ("csi", "csi", remote::csi_volume),
];

const POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];

/// Validates a volume.
pub(super) fn whole(object: &Value, errors: &mut Errors) {
    let empty = json!({});
    let spec = object.get("spec").unwrap_or(&empty);

    if items(spec, "/accessModes").is_empty() {
        errors.required(&SPEC.child("accessModes"), "");
    }
    modes::check(spec, &SPEC, errors);
    capacity(spec, errors);

    let policy = text(spec, "/persistentVolumeReclaimPolicy");
    let at = SPEC.child("persistentVolumeReclaimPolicy");
    if !policy.is_empty() && !POLICIES.contains(&policy) {
        errors.not_supported(&at, policy, POLICIES);
    }

    affinity(spec, errors);
    source(spec, meta::name(object), errors);
    if policy == "Recycle" && is_root(text(spec, "/hostPath/path")) {
        errors.forbidden(&at, "may not be 'recycle' for a hostPath mount of '/'");
    }

    modes::check_class(spec, "storageClassName", &SPEC, errors);
    modes::check_volume_mode(spec, &SPEC, errors);
    attributes(spec, errors);
    options(object, spec, errors);
}

/// Validates the volume spec within a VolumeAttachment, which describes only a CSI source and how to mount it.
pub(in crate::kinds) fn inline(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    const CONTEXT: &str = "in the context of inline volumes";

    match given(spec, "csi") {
        Some(csi) => remote::csi_volume(csi, &path.child("csi"), errors),
        None => errors.required(&path.child("csi"), format!("has to be specified {CONTEXT}")),
    }

    let other_sources = SOURCES.iter().map(|(field, ..)| *field).filter(|field| *field != "csi");
    let forbidden = other_sources.chain(["capacity", "claimRef", "nodeAffinity", "storageClassName"]);
    for field in forbidden.filter(|field| spec.get(field).is_some()) {
        errors.forbidden(&path.child(field), format!("may not be specified {CONTEXT}"));
    }

    for (field, only_value) in [("persistentVolumeReclaimPolicy", "Retain"), ("volumeMode", modes::FILESYSTEM)] {
        if spec.get(field).is_some_and(|value| value != only_value) {
            errors.forbidden(&path.child(field), format!("may only be {only_value} {CONTEXT}"));
        }
    }

    if items(spec, "/accessModes").is_empty() {
        errors.required(&path.child("accessModes"), "");
    }
    modes::check(spec, path, errors);
    modes::check_class(spec, "volumeAttributesClassName", path, errors);
}

/// The mount options annotation is allowed only for sources that supported it before the field existed.
fn options(object: &Value, spec: &Value, errors: &mut Errors) {
    const NEVER: &[&str] =
        &["hostPath", "flocker", "fc", "flexVolume", "portworxVolume", "scaleIO", "local", "storageos", "csi"];

    let supports_annotation = SOURCES.iter().any(|(field, ..)| !NEVER.contains(field) && given(spec, field).is_some());
    if !supports_annotation && meta::annotation(object, MOUNT_OPTIONS).is_some() {
        let metadata = Path::new("metadata");
        let path = metadata.child("annotations");
        errors.forbidden(&path.child(MOUNT_OPTIONS), "may not specify mount options for this volume type");
    }
}

fn capacity(spec: &Value, errors: &mut Errors) {
    let path = SPEC.child("capacity");
    let count = entries(spec, "/capacity").count();
    if count == 0 {
        errors.required(&path, "");
    }
    if count != 1 || spec.pointer("/capacity/storage").is_none() {
        errors.not_supported(&path, spec.get("capacity").cloned().unwrap_or_default(), &["storage"]);
    }

    for (name, amount) in entries(spec, "/capacity") {
        positive(amount, &path.key(name), errors);
    }
}

/// Checks that a quantity is positive.
fn positive(amount: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Ok(amount) = Quantity::from_json(amount) else { return };
    if amount.value() < 0 {
        errors.invalid(path, amount.value(), "must be a valid resource quantity");
    }
    if amount.nanos() <= 0 {
        errors.invalid(path, amount.to_string(), "must be greater than zero");
    }
}

fn affinity(spec: &Value, errors: &mut Errors) {
    let Some(affinity) = given(spec, "nodeAffinity") else { return };
    let path = SPEC.child("nodeAffinity");
    let path = path.child("required");
    match given(affinity, "required") {
        Some(required) => node_selector(required, &path, errors),
        None => errors.required(&path, "must specify required node constraints"),
    }
}

fn given<'a>(object: &'a Value, field: &str) -> Option<&'a Value> {
    object.get(field).filter(|value| value.is_object())
}

/// Checks that there is exactly one source, and validates it and the fields that it requires.
fn source(spec: &Value, name: &str, errors: &mut Errors) {
    let mut sources =
        SOURCES.iter().filter_map(|(field, path_name, check)| Some((*field, *path_name, check, given(spec, field)?)));
    match sources.next() {
        Some((_, path_name, check, source)) => check(source, &SPEC.child(path_name), errors),
        None => errors.required(&SPEC, "must specify a volume type"),
    }

    for (field, ..) in sources {
        // Upstream capitalizes this one name, and only in this error.
        let path_name = if field == "cephfs" { "cephFS" } else { field };
        errors.forbidden(&SPEC.child(path_name), "may not specify more than 1 volume type");
    }

    let long = given(spec, "iscsi").and_then(|source| Some((source, remote::portal_too_long(source, name)?)));
    if let Some((source, why)) = long {
        errors.invalid(&SPEC.child("iscsi").child("targetportal"), text(source, "/targetPortal"), why);
    }

    if given(spec, "local").is_some() && given(spec, "nodeAffinity").is_none() {
        errors.required(&SPEC.child("nodeAffinity"), "Local volume requires node affinity");
    }
}

/// Returns whether a path is equivalent to `/`.
fn is_root(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|step| ["", "."].contains(&step))
}

fn attributes(spec: &Value, errors: &mut Errors) {
    let Some(name) = spec.get("volumeAttributesClassName").and_then(Value::as_str) else { return };
    if name.is_empty() {
        errors.required(&SPEC.child("volumeAttributesClassName"), "an empty string is disallowed");
    }

    modes::check_class(spec, "volumeAttributesClassName", &SPEC, errors);
    if given(spec, "csi").is_none() {
        errors.required(&SPEC.child("csi"), "has to be specified when using volumeAttributesClassName");
    }
}

/// Validates an update. The source, volume mode and node affinity are immutable.
pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let mut before = sources(old);
    let mut after = sources(new);
    // `readOnly: false` equals an absent `readOnly`. Which one is stored depends on the client that wrote the volume.
    let both = [&mut before, &mut after].into_iter().filter_map(Value::as_object_mut).flat_map(|all| all.values_mut());
    both.filter_map(Value::as_object_mut).for_each(|source| source.retain(|_, value| *value != false));

    if before.pointer("/csi").is_some() && before.pointer("/csi/controllerExpandSecretRef").is_none() {
        // `controllerExpandSecretRef` may be added later.
        after.get_mut("csi").and_then(Value::as_object_mut).map(|csi| csi.remove("controllerExpandSecretRef"));
    }

    if after != before {
        let diff = difference(&before, &after);
        let why = format!("spec.persistentvolumesource is immutable after creation\n{diff}");
        errors.forbidden(&SPEC.child("persistentvolumesource"), why);
    }

    let mode = |object: &Value| object.pointer("/spec/volumeMode").cloned().unwrap_or_default();
    if mode(new) != mode(old) {
        errors.invalid(&Path::new("volumeMode"), mode(new), "field is immutable");
    }

    affinity_update(new, old, errors);
    let has_class = |object: &Value| object.pointer("/spec/volumeAttributesClassName").is_some_and(Value::is_string);
    if has_class(old) && !has_class(new) {
        let why = "update from non-nil value to nil is forbidden";
        errors.forbidden(&SPEC.child("volumeAttributesClassName"), why);
    }
}

/// Extracts the source fields of a volume.
fn sources(object: &Value) -> Value {
    let spec = object.get("spec");
    let all = SOURCES.iter().filter_map(|(field, ..)| Some(((*field).to_owned(), given(spec?, field)?.clone())));
    Value::Object(all.collect())
}

/// Node affinity is immutable once set, except for replacing beta labels with their GA names, and for moving one of
/// Mesh's local volumes.
fn affinity_update(new: &Value, old: &Value, errors: &mut Errors) {
    let affinity = |object: &Value| object.pointer("/spec/nodeAffinity").cloned().unwrap_or_default();
    let mut before = affinity(old);
    let after = affinity(new);
    let is_moved = text(old, "/spec/csi/driver") == LOCAL
        && meta::annotation(old, LOCAL_NODE) != meta::annotation(new, LOCAL_NODE);

    if before.is_null() || is_moved {
        return;
    }

    rename(&mut before, &after);
    if before != after {
        let why = "field is immutable, except for updating from beta label to GA";
        errors.invalid(&Path::new("nodeAffinity"), after, why);
    }
}

/// Renames beta labels in the old affinity wherever the new one uses the GA name.
fn rename(old: &mut Value, new: &Value) {
    let terms = old.pointer_mut("/required/nodeSelectorTerms").and_then(Value::as_array_mut);
    for (term, new_term) in terms.into_iter().flatten().zip(items(new, "/required/nodeSelectorTerms")) {
        let expressions = term.get_mut("matchExpressions").and_then(Value::as_array_mut);
        for (expression, new_expression) in expressions.into_iter().flatten().zip(items(new_term, "/matchExpressions"))
        {
            let is_renamed = |(beta_key, _, ga_key): &&(&str, &str, &str)| {
                text(expression, "/key") == *beta_key && text(new_expression, "/key") == *ga_key
            };
            if let Some((_, _, ga_key)) = RENAMED.iter().find(is_renamed) {
                expression["key"] = (*ga_key).into();
            }
        }
    }
}
