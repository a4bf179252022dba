//! Applies the reclaim policy of released volumes.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#reclaiming>.
//!
//! A local volume with the Delete policy is deleted, and its finalizer holds it until its node has removed the data. If
//! the node is no longer a member, the data counts as removed. Data that another volume still names is not removed.

use api::kinds::persistent_volume::{PERSISTENT_VOLUME, PROVISIONED_BY, REMOVE_DATA};
use api::kinds::storage_class::LOCAL;
use api::meta;
use api_json::Value;
use api_views::PersistentVolume;

use super::{bind, local, normal, warning};
use crate::resource_ext::ResourceExt;
use crate::{Action, View};

/// Returns whether the volume uses the built-in local driver.
pub(super) fn is_local(volume: &PersistentVolume) -> bool {
    volume.spec().csi().driver() == LOCAL
}

/// Applies a released volume's reclaim policy.
pub(super) fn reclaim(view: &dyn View, volume: &PersistentVolume) -> Vec<Action> {
    if is_local(volume) && volume.is_being_deleted() {
        return delete_local(view, volume);
    }

    match volume.spec().persistent_volume_reclaim_policy() {
        "Retain" => Vec::new(),
        "Recycle" => failed(volume, "VolumeFailedRecycle", "No recycler plugin found for the volume!"),
        "Delete" if is_local(volume) => delete_local(view, volume),
        "Delete" => undeletable(volume).map(|why| failed(volume, FAILED, &why)).unwrap_or_default(),
        _ => failed(volume, "VolumeUnknownReclaimPolicy", "Volume has unrecognized PersistentVolumeReclaimPolicy"),
    }
}

const FAILED: &str = "VolumeFailedDelete";

/// Returns why a non-local volume cannot be deleted, or `None` if its provisioner deletes it.
fn undeletable(volume: &PersistentVolume) -> Option<String> {
    let provisioner = volume.annotation(PROVISIONED_BY).unwrap_or_default();
    let is_external = !provisioner.is_empty() && !provisioner.starts_with("kubernetes.io/");
    if volume.spec().csi_opt().is_some() || is_external {
        return None;
    }

    let path = volume.spec().host_path().path();
    if !path.is_empty() && !path.starts_with("/tmp/") {
        return Some(format!("host_path deleter only supports /tmp/.+ but received provided {path}"));
    }

    let name = volume.name();
    Some(format!("error getting deleter volume plugin for volume \"{name}\": no deletable volume plugin matched"))
}

/// Deletes a local volume in steps: delete the object, remove the data if the policy requires it, remove the finalizer.
pub(super) fn delete_local(view: &dyn View, volume: &PersistentVolume) -> Vec<Action> {
    let has_finalizer = meta::finalizers(volume.as_value()).any(|finalizer| finalizer == REMOVE_DATA);
    if !volume.is_being_deleted() {
        let delete = Action::delete_unchanged(&PERSISTENT_VOLUME, volume.as_value());

        // Without the finalizer, the object would be gone before the data is.
        return if has_finalizer { vec![delete] } else { remove_data(view, volume, delete) };
    }
    if !has_finalizer {
        return Vec::new();
    }

    let Some(release) = remove_finalizer(volume) else { return Vec::new() };
    if volume.spec().persistent_volume_reclaim_policy() != "Delete" {
        return vec![release];
    }
    remove_data(view, volume, release)
}

/// Removes the data, then runs `then`. An earlier failure is reported first.
fn remove_data(view: &dyn View, volume: &PersistentVolume, then: Action) -> Vec<Action> {
    let report = view.failure().map(|why| failed(volume, FAILED, why)).filter(|report| !report.is_empty());
    if let Some(report) = report {
        return report;
    }

    let Some(node) = local::node_of(volume) else {
        return failed(volume, FAILED, "nodeAffinity does not select a node by kubernetes.io/hostname");
    };
    let handle = volume.spec().csi().volume_handle().to_owned();
    if let Some(other) = view.persistent_volumes().list("").find(|other| needs_data(other, volume)) {
        let message = format!("the data is kept, because volume {} has the same volumeHandle", other.name());
        return vec![then.then(normal(volume, "VolumeDataKept", message))];
    }

    let is_ephemeral = volume.annotation(local::EPHEMERAL).is_some();
    vec![Action::RemoveData { node: node.to_owned(), handle, is_ephemeral }.then(then)]
}

/// Returns whether `other` names the directory of `volume`, and is not giving it up too.
fn needs_data(other: &PersistentVolume, volume: &PersistentVolume) -> bool {
    let is_same_directory = is_local(other)
        && other.spec().csi().volume_handle() == volume.spec().csi().volume_handle()
        && local::node_of(other).is_none_or(|node| Some(node) == local::node_of(volume));
    let is_discarded = matches!(other.status().phase(), "Released" | "Failed")
        && other.spec().persistent_volume_reclaim_policy() == "Delete";

    other.name() != volume.name() && is_same_directory && !is_discarded
}

fn remove_finalizer(volume: &PersistentVolume) -> Option<Action> {
    let mut new = volume.clone();
    let others = volume.metadata().finalizers().iter().filter(|finalizer| **finalizer != REMOVE_DATA);
    let others: Vec<Value> = others.cloned().collect();
    meta::set(new.as_value_mut(), "finalizers", (!others.is_empty()).then(|| others.into()));
    bind::changed(&PERSISTENT_VOLUME, volume.as_value(), new.into())
}

/// Sets the volume to Failed and records one Event.
fn failed(volume: &PersistentVolume, reason: &'static str, why: &str) -> Vec<Action> {
    let update = bind::volume_phase(volume, "Failed", why);
    update.map(|update| update.then(warning(volume, reason, why))).into_iter().collect()
}
