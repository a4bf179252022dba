//! Validation of a pod's volumes. Cloud and network sources are in `remote`, and projected certificates in
//! `certificates`.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/volume/>.

use std::collections::{BTreeMap, BTreeSet};

use api_json::Value;

use super::super::super::persistent_volume_claim;
use super::super::super::pod::ephemeral_claim;
use super::super::super::read::{items, text};
use super::env::{FILE_FIELDS, field_ref, resource_ref};
use super::primitives::{self, descending, label, mode, no_backsteps, unreserved};
use super::remote::{self, Check};
use super::required;
use crate::field::{Errors, Path};
use crate::meta;
use crate::quantity::Quantity;

/// Volume sources in validation order, and their checks.
const SOURCES: &[(&str, Check)] = &[
    ("emptyDir", empty_dir),
    ("hostPath", host_path),
    ("gitRepo", git_repo),
    ("gcePersistentDisk", remote::gce),
    ("awsElasticBlockStore", remote::aws),
    ("secret", |source, path, errors| keyed(source, "secretName", path, errors)),
    ("nfs", nfs),
    ("iscsi", remote::iscsi),
    ("glusterfs", remote::gluster),
    ("flocker", remote::flocker),
    ("persistentVolumeClaim", |source, path, errors| required(source, &["claimName"], path, errors)),
    ("rbd", remote::rbd),
    ("cinder", remote::cinder),
    ("cephfs", remote::ceph),
    ("quobyte", remote::quobyte),
    ("downwardAPI", downward),
    ("fc", remote::fibre),
    ("flexVolume", remote::flex),
    ("configMap", |source, path, errors| keyed(source, "name", path, errors)),
    ("azureFile", remote::azure_file),
    ("vsphereVolume", remote::vsphere),
    ("photonPersistentDisk", remote::photon),
    ("portworxVolume", remote::portworx),
    ("azureDisk", remote::azure_disk),
    ("storageos", remote::storage_os),
    ("projected", projected),
    ("scaleIO", remote::scale_io),
    ("csi", remote::csi),
    ("ephemeral", ephemeral),
    ("image", image),
];

const HOST_PATHS: &[&str] =
    &["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];

/// Minimum lifetime of a projected token.
const TOKEN_SECONDS_MIN: i64 = 10 * 60;

/// Maximum lifetime of a projected token.
const TOKEN_SECONDS_MAX: i64 = 1 << 32;

/// Validates all volumes and returns the valid ones, which are the only ones that may be mounted.
pub(super) fn all<'a>(
    spec: &'a Value,
    pod: Option<&'a Value>,
    path: &Path<'_>,
    errors: &mut Errors,
) -> BTreeMap<&'a str, &'a Value> {
    let mut valid = BTreeMap::new();
    let volumes = items(spec, "/volumes");
    let ephemeral = volumes.iter().filter(|volume| volume.get("ephemeral").is_some());
    let ephemeral: BTreeSet<&str> = ephemeral.map(|volume| text(volume, "/name")).collect();

    for (index, volume) in volumes.iter().enumerate() {
        let path = path.index(index);
        let before = errors.0.len();
        let name = text(volume, "/name");

        source(volume, pod, &path, errors);
        match name {
            "" => errors.required(&path.child("name"), ""),
            name => label(name, &path.child("name"), errors),
        }
        if valid.contains_key(name) {
            errors.duplicate(&path.child("name"), name);
        }

        if errors.0.len() == before {
            valid.insert(name, volume);
        }

        ephemeral_claim_reuse(volume, &ephemeral, pod, &path, errors);
    }

    valid
}

/// Rejects a volume that refers to the claim generated for one of the pod's ephemeral volumes.
fn ephemeral_claim_reuse(
    volume: &Value,
    ephemeral: &BTreeSet<&str>,
    pod: Option<&Value>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let Some(pod) = pod.map(meta::name) else { return };
    let claim = text(volume, "/persistentVolumeClaim/claimName");
    // The claim of an ephemeral volume is called `<pod>-<volume>`.
    let made_for = claim.strip_prefix(pod).and_then(|rest| rest.strip_prefix('-'));
    if !pod.is_empty() && made_for.is_some_and(|name| ephemeral.contains(name)) {
        let why = "must not reference a PVC that gets created for an ephemeral volume";
        errors.invalid(&path.child("persistentVolumeClaim").child("claimName"), claim, why);
    }
}

/// Checks that a volume has exactly one source, and validates it. `pod` is `None` in a template.
fn source(volume: &Value, pod: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    let mut given = SOURCES.iter().filter_map(|(name, check)| Some((*name, check, volume.get(*name)?)));
    match given.next() {
        Some((name, check, source)) => check(source, &path.child(name), errors),
        None => errors.required(path, "must specify a volume type"),
    }
    for (name, ..) in given {
        errors.forbidden(&path.child(name), "may not specify more than 1 volume type");
    }

    // A template may leave the reference for a controller to fill in.
    if let Some(image) = volume.get("image").filter(|_| pod.is_some()) {
        required(image, &["reference"], &path.child("image"), errors);
    }

    let pod = pod.map_or("", meta::name);
    let name = text(volume, "/name");
    if let Some(why) = volume.get("iscsi").and_then(|source| remote::portal_too_long(source, name)) {
        errors.invalid(&path.child("name"), name, why);
    }
    if volume.get("ephemeral").is_some() && !pod.is_empty() && !name.is_empty() && !errors.is_full() {
        let claim = ephemeral_claim(pod, name);
        for message in crate::names::dns1123_subdomain(&claim) {
            errors.invalid(&path.child("name"), name, format!("PVC name {claim:?}: {message}"));
        }
    }
}

fn empty_dir(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let limit = source.get("sizeLimit").and_then(|limit| Quantity::from_json(limit).ok());
    if limit.is_some_and(|limit| limit.nanos() < 0) {
        errors.forbidden(&path.child("sizeLimit"), "SizeLimit field must be a valid resource quantity");
    }
}

pub(in crate::kinds) fn host_path(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let location = text(source, "/path");
    if location.is_empty() {
        return errors.required(&path.child("path"), "");
    }

    no_backsteps(location, &path.child("path"), errors);
    primitives::optional(source.get("type"), HOST_PATHS, &path.child("type"), errors);
}

/// Validates `local`, which only PersistentVolumes have.
pub(in crate::kinds) fn local(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    match text(source, "/path") {
        "" => errors.required(&path.child("path"), ""),
        location => no_backsteps(location, &path.child("path"), errors),
    }
}

fn git_repo(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    required(source, &["repository"], path, errors);
    descending(text(source, "/directory"), &path.child("directory"), errors);
}

pub(in crate::kinds) fn nfs(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    required(source, &["server", "path"], path, errors);
    let location = text(source, "/path");
    if !location.starts_with('/') {
        errors.invalid(&path.child("path"), location, "must be an absolute path");
    }
}

/// Validates a Secret or ConfigMap volume.
fn keyed(source: &Value, name: &str, path: &Path<'_>, errors: &mut Errors) {
    required(source, &[name], path, errors);
    mode(source.get("defaultMode"), &path.child("defaultMode"), errors);
    let list = path.child("items");
    for (index, item) in items(source, "/items").iter().enumerate() {
        key_to_path(item, &list.index(index), errors);
    }
}

fn key_to_path(item: &Value, path: &Path<'_>, errors: &mut Errors) {
    required(item, &["key", "path"], path, errors);
    unreserved(text(item, "/path"), &path.child("path"), errors);
    mode(item.get("mode"), &path.child("mode"), errors);
}

fn downward(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    mode(source.get("defaultMode"), &path.child("defaultMode"), errors);
    // Upstream omits `items` and the index from these error paths.
    for file in items(source, "/items") {
        downward_file(file, path, errors);
    }
}

fn downward_file(file: &Value, path: &Path<'_>, errors: &mut Errors) {
    required(file, &["path"], path, errors);
    unreserved(text(file, "/path"), &path.child("path"), errors);
    match (file.get("fieldRef"), file.get("resourceFieldRef")) {
        (Some(field), other) => {
            field_ref(field, FILE_FIELDS, &path.child("fieldRef"), errors);
            if other.is_some() {
                let why = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(path, "resource", why);
            }
        }
        (None, Some(resource)) => resource_ref(resource, true, &path.child("resourceFieldRef"), errors),
        (None, None) => errors.required(path, "one of fieldRef and resourceFieldRef is required"),
    }
    mode(file.get("mode"), &path.child("mode"), errors);
}

/// Sources of a projected volume.
const PROJECTIONS: &[&str] =
    &["secret", "configMap", "downwardAPI", "serviceAccountToken", "clusterTrustBundle", "podCertificate"];

/// Validates a projected volume: each of its sources, and that no two write the same file.
fn projected(volume: &Value, path: &Path<'_>, errors: &mut Errors) {
    mode(volume.get("defaultMode"), &path.child("defaultMode"), errors);
    let list = path.child("sources");
    let mut taken = BTreeSet::new();

    for (index, source) in items(volume, "/sources").iter().enumerate() {
        let source_path = list.index(index);
        for kind in ["secret", "configMap"] {
            if let Some(projection) = source.get(kind) {
                let location = source_path.child(kind);
                required(projection, &["name"], &location, errors);
                let list = location.child("items");
                for (index, item) in items(projection, "/items").iter().enumerate() {
                    key_to_path(item, &list.index(index), errors);
                    unique(text(item, "/path"), text(projection, "/name"), &mut taken, path, errors);
                }
            }
        }

        if let Some(projection) = source.get("downwardAPI") {
            for file in items(projection, "/items") {
                downward_file(file, &source_path.child("downwardAPI"), errors);
                unique(text(file, "/path"), text(file, "/path"), &mut taken, path, errors);
            }
        }

        if let Some(token) = source.get("serviceAccountToken") {
            // Upstream reports errors in the token's `path` at the volume level.
            service_account_token(token, &source_path.child("serviceAccountToken"), &path.child("path"), errors);
        }

        if PROJECTIONS.iter().filter(|kind| source.get(**kind).is_some()).count() > 1 {
            errors.forbidden(&source_path, "may not specify more than 1 volume type per source");
        }
    }
}

fn unique<'a>(location: &'a str, reported: &str, taken: &mut BTreeSet<&'a str>, path: &Path<'_>, errors: &mut Errors) {
    if !location.is_empty() && !taken.insert(location) {
        errors.invalid(path, reported, "conflicting duplicate paths");
    }
}

/// Validates a projected token. Errors in its file path are reported at `location`.
fn service_account_token(token: &Value, source_path: &Path<'_>, location: &Path<'_>, errors: &mut Errors) {
    let seconds = token.get("expirationSeconds").and_then(Value::as_i64).unwrap_or_default();
    let path = source_path.child("expirationSeconds");
    if seconds < TOKEN_SECONDS_MIN {
        errors.invalid(&path, seconds, "may not specify a duration less than 10 minutes");
    }
    if seconds > TOKEN_SECONDS_MAX {
        errors.invalid(&path, seconds, "may not specify a duration larger than 2^32 seconds");
    }

    match text(token, "/path") {
        "" => errors.required(location, ""),
        file => unreserved(file, location, errors),
    }
}

fn ephemeral(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let path = path.child("volumeClaimTemplate");
    match source.get("volumeClaimTemplate").filter(|template| template.is_object()) {
        Some(template) => persistent_volume_claim::validate_template(template, &path, errors),
        None => errors.required(&path, ""),
    }
}

fn image(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policies = &["Always", "IfNotPresent", "Never"];
    primitives::optional(source.get("pullPolicy"), policies, &path.child("pullPolicy"), errors);
}
