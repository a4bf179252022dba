//! Validation of a container's volume mounts and volume devices.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#volumes-1>.

use std::collections::BTreeSet;

use api_json::Value;

use super::super::super::read::{is_true, items, text, texts};
use super::Scope;
use super::primitives::{descending, optional, present};
use crate::field::{Errors, Path};

const PROPAGATIONS: &[&str] = &["Bidirectional", "HostToContainer", "None"];

const RECURSIVE: &[&str] = &["Disabled", "Enabled", "IfPossible"];

/// Validates `volumeMounts`.
pub(super) fn mounts(scope: &Scope<'_>, container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut targets = BTreeSet::new();
    let devices = items(container, "/volumeDevices");
    let device_names = texts(devices, "/name");
    let device_paths = texts(devices, "/devicePath");

    for (index, mount) in items(container, "/volumeMounts").iter().enumerate() {
        let list = path;
        let path = path.index(index);
        let name = text(mount, "/name");
        let target = text(mount, "/mountPath");

        present(name, &path.child("name"), errors);
        if !scope.volumes.contains_key(name) {
            errors.not_found(&path.child("name"), name);
        }

        present(target, &path.child("mountPath"), errors);
        if !targets.insert(target) {
            errors.invalid(&path.child("mountPath"), target, "must be unique");
        }

        if device_names.contains(name) {
            errors.invalid(&path.child("name"), name, "must not already exist in volumeDevices");
        }
        if device_paths.contains(target) {
            errors.invalid(&path.child("mountPath"), target, "must not already exist as a path in volumeDevices");
        }

        // Upstream omits the index from the error paths of these checks.
        sub_path(mount, list, &path, errors);
        propagation(mount, container, list, errors);
    }
}

/// Validates `subPath` and `subPathExpr`. `list` is the path of `volumeMounts`, and `path` that of this mount.
fn sub_path(mount: &Value, list: &Path<'_>, path: &Path<'_>, errors: &mut Errors) {
    let plain = text(mount, "/subPath");
    let expanded = text(mount, "/subPathExpr");
    if !plain.is_empty() {
        descending(plain, &list.child("subPath"), errors);
    }
    if !expanded.is_empty() {
        if !plain.is_empty() {
            errors.invalid(&path.child("subPathExpr"), expanded, "subPathExpr and subPath are mutually exclusive");
        }
        descending(expanded, &list.child("subPathExpr"), errors);
    }
}

/// Validates `mountPropagation` and `recursiveReadOnly`. `list` is the path of `volumeMounts`.
fn propagation(mount: &Value, container: &Value, list: &Path<'_>, errors: &mut Errors) {
    let given = mount.get("mountPropagation").and_then(Value::as_str);
    optional(mount.get("mountPropagation"), PROPAGATIONS, &list.child("mountPropagation"), errors);
    if given == Some("Bidirectional") && !is_true(container, "/securityContext/privileged") {
        let why = "Bidirectional mount propagation is available only to privileged containers";
        errors.forbidden(&list.child("mountPropagation"), why);
    }

    let path = list.child("recursiveReadOnly");
    optional(mount.get("recursiveReadOnly"), RECURSIVE, &path, errors);
    if matches!(text(mount, "/recursiveReadOnly"), "Enabled" | "IfPossible") {
        if !is_true(mount, "/readOnly") {
            errors.forbidden(&path, "may only be specified when readOnly is true");
        }
        if given.is_some_and(|mode| mode != "None") {
            errors.forbidden(&path, "may only be specified when mountPropagation is None or not specified");
        }
    }
}

/// Validates `volumeDevices`.
pub(super) fn devices(scope: &Scope<'_>, container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mounts = items(container, "/volumeMounts");
    let devices = items(container, "/volumeDevices");
    let mount_names = texts(mounts, "/name");
    let mount_paths = texts(mounts, "/mountPath");
    let mut names = BTreeSet::new();
    let mut targets = BTreeSet::new();

    for (index, device) in devices.iter().enumerate() {
        let path = path.index(index);
        let name = text(device, "/name");
        let target = text(device, "/devicePath");

        present(name, &path.child("name"), errors);
        if !name.is_empty() && !names.insert(name) {
            errors.invalid(&path.child("name"), name, "must be unique");
        }
        match scope.volumes.get(name) {
            Some(volume) if volume.get("persistentVolumeClaim").or_else(|| volume.get("ephemeral")).is_none() => {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.invalid(&path.child("name"), name, why);
            }
            Some(_) => {}
            None => errors.not_found(&path.child("name"), name),
        }

        present(target, &path.child("devicePath"), errors);
        if !targets.insert(target) {
            errors.invalid(&path.child("devicePath"), target, "must be unique");
        }
        if target.split('/').any(|step| step == "..") {
            errors.invalid(&path.child("devicePath"), target, "can not contain backsteps ('..')");
        }

        if mount_names.contains(name) {
            errors.invalid(&path.child("name"), name, "must not already exist in volumeMounts");
        }
        if mount_paths.contains(target) {
            errors.invalid(&path.child("devicePath"), target, "must not already exist as a path in volumeMounts");
        }
    }
}
