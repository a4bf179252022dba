//! Applies the reclaim policy of released volumes.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#reclaiming>.
//!
//! A local volume with the Delete policy is deleted, and its finalizer holds it until its node has removed the data. If
//! the node is no longer a member, the data counts as removed.

use api::kinds::persistent_volume::{PERSISTENT_VOLUME, PROVISIONED_BY, REMOVE_DATA};
use api::kinds::storage_class::LOCAL;
use api::meta;
use api_json::Value;
use api_views::PersistentVolume;

use super::{bind, local, warning};
use crate::{Action, Preconditions, Target, View};

/// Returns whether the volume uses the built-in local driver.
pub(super) fn is_local(volume: &PersistentVolume) -> bool {
    volume.spec().csi().driver() == LOCAL
}

/// Applies a released volume's reclaim policy.
pub(super) fn reclaim(view: &dyn View, volume: &PersistentVolume) -> Vec<Action> {
    if is_local(volume) && meta::is_being_deleted(volume) {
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
    let by = meta::annotation(volume, PROVISIONED_BY).unwrap_or_default();
    if volume.spec().csi_opt().is_some() || !by.is_empty() && !by.starts_with("kubernetes.io/") {
        return None;
    }
    let path = volume.spec().host_path().path();
    if !path.is_empty() && !path.starts_with("/tmp/") {
        return Some(format!("host_path deleter only supports /tmp/.+ but received provided {path}"));
    }
    let name = meta::name(volume);
    Some(format!("error getting deleter volume plugin for volume \"{name}\": no deletable volume plugin matched"))
}

/// Deletes a local volume in steps: delete the object, remove the data if the policy requires it, remove the finalizer.
pub(super) fn delete_local(view: &dyn View, volume: &PersistentVolume) -> Vec<Action> {
    let is_held = meta::finalizers(volume).any(|one| one == REMOVE_DATA);
    let retains_data = volume.spec().persistent_volume_reclaim_policy() != "Delete";
    match (meta::is_being_deleted(volume), is_held) {
        (true, false) => Vec::new(),
        (true, true) if retains_data => remove_finalizer(volume).into_iter().collect(),
        (true, true) => remove_finalizer(volume).map(|then| remove_data(view, volume, then)).unwrap_or_default(),
        (false, true) => vec![delete(volume)],
        (false, false) => remove_data(view, volume, delete(volume)),
    }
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
    vec![Action::RemoveData { node: node.to_owned(), handle }.then(then)]
}

fn delete(volume: &PersistentVolume) -> Action {
    let (target, only) = (Target::of(&PERSISTENT_VOLUME, volume), Preconditions::unchanged(volume));
    Action::Delete { target, only, propagation: None }
}

fn remove_finalizer(volume: &PersistentVolume) -> Option<Action> {
    let mut new = volume.clone();
    let others = volume.metadata().finalizers().iter().filter(|one| **one != REMOVE_DATA);
    let others: Vec<Value> = others.cloned().collect();
    meta::set(&mut new, "finalizers", (!others.is_empty()).then(|| others.into()));
    bind::changed(&PERSISTENT_VOLUME, volume, new.into())
}

/// Sets the volume to Failed and records one Event.
fn failed(volume: &PersistentVolume, reason: &'static str, why: &str) -> Vec<Action> {
    let update = bind::volume_phase(volume, "Failed", why);
    update.map(|update| update.then(warning(volume, reason, why))).into_iter().collect()
}
