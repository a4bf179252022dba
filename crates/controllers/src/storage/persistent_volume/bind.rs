//! The writes that bind a volume to a claim and update their phases.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding>.

use api::kinds::persistent_volume::{self, PERSISTENT_VOLUME, fit};
use api::kinds::persistent_volume_claim::{self, BIND_COMPLETED, PERSISTENT_VOLUME_CLAIM};
use api::meta;
use api_json::{Value, json};
use api_views::{PersistentVolume, PersistentVolumeClaim};

use super::{local, reclaim};
use crate::Action;
use crate::resource_ext::ResourceExt;
use crate::workload::write_status;

/// The value of marker annotations.
const YES: &str = "yes";

/// Returns the next binding writes: first the volume, then the claim, then the claim's status. Each write triggers the
/// run for the next.
pub(super) fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Vec<Action> {
    if let Some(update) = bind_volume(volume, claim) {
        return vec![update];
    }

    let claim_write = bind_claim(claim, volume).or_else(|| claim_phase(claim, "Bound", Some(volume)));
    volume_phase(volume, "Bound", "").into_iter().chain(claim_write).collect()
}

/// Sets the volume's `claimRef`.
fn bind_volume(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Action> {
    let mut new = volume.clone();
    // Without this annotation, `unbind` treats the `claimRef` as a user's reservation and keeps it.
    if !fit::is_for(volume.as_value(), claim.as_value()) {
        annotate(new.as_value_mut(), persistent_volume::BOUND_BY_CONTROLLER, Some(YES));
    }
    if !fit::is_for(volume.as_value(), claim.as_value()) || volume.spec().claim_ref().uid() != claim.uid() {
        new.spec_mut().set_claim_ref(reference(claim));
    }
    if reclaim::is_local(volume) {
        local::mark_bound(&mut new, claim);
    }
    changed(&PERSISTENT_VOLUME, volume.as_value(), new.into())
}

/// Returns a `claimRef` for the claim.
pub(super) fn reference(claim: &PersistentVolumeClaim) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace(),
        "name": claim.name(), "uid": claim.uid(), "resourceVersion": claim.metadata().resource_version(),
    })
}

/// Sets the claim's `volumeName` and binding annotations.
fn bind_claim(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Action> {
    let mut new = claim.clone();
    if claim.spec().volume_name() != volume.name() {
        new.spec_mut().set_volume_name(volume.name());
        annotate(new.as_value_mut(), persistent_volume_claim::BOUND_BY_CONTROLLER, Some(YES));
    }
    if claim.annotation(BIND_COMPLETED).is_none() {
        annotate(new.as_value_mut(), BIND_COMPLETED, Some(YES));
    }
    changed(&PERSISTENT_VOLUME_CLAIM, claim.as_value(), new.into())
}

/// Unbinds a volume. A volume that a user pre-bound stays reserved for the claim's name.
pub(super) fn unbind(volume: &PersistentVolume) -> Option<Action> {
    let mut new = volume.clone();
    if volume.annotation(persistent_volume::BOUND_BY_CONTROLLER).is_some() {
        new.spec_mut().as_value_mut().as_object_mut()?.remove("claimRef");
        annotate(new.as_value_mut(), persistent_volume::BOUND_BY_CONTROLLER, None);
    } else {
        new.spec_mut().claim_ref_mut().as_value_mut().as_object_mut()?.remove("uid");
    }
    changed(&PERSISTENT_VOLUME, volume.as_value(), new.into())
}

/// Returns an update if the object changed.
pub(super) fn changed(kind: &api::kinds::Kind, old: &Value, new: Value) -> Option<Action> {
    (*old != new).then_some(Action::Update { kind: kind.clone(), part: "", object: new })
}

/// Sets or removes an annotation.
pub(super) fn annotate(object: &mut Value, key: &str, value: Option<&str>) {
    let existing = meta::get(object).and_then(|metadata| metadata.get("annotations")).and_then(Value::as_object);
    let mut annotations = existing.cloned().unwrap_or_default();
    match value {
        Some(value) => _ = annotations.insert(key, value.into()),
        None => _ = annotations.remove(key),
    }
    meta::set(object, "annotations", (!annotations.is_empty()).then(|| annotations.into()));
}

/// Sets a volume's phase and message.
pub(super) fn volume_phase(volume: &PersistentVolume, phase: &str, message: &str) -> Option<Action> {
    if volume.status().phase() == phase {
        return None;
    }

    let mut status = json!({ "phase": phase });
    if !message.is_empty() {
        status["message"] = message.into();
    }
    write_status(&PERSISTENT_VOLUME, volume, status)
}

/// Sets a claim's phase and copies the volume's properties. Capacity is copied only on binding, because a volume can be
/// expanded before its claim.
pub(super) fn claim_phase(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> Option<Action> {
    let mut status = claim.as_value().get("status").cloned().unwrap_or_else(|| json!({}));
    let is_new = claim.status().phase() != phase;
    status["phase"] = phase.into();

    let mut copy = |field: &str, to: &str| match volume.and_then(|volume| volume.spec().as_value().get(field)) {
        Some(offered) => status[to] = offered.clone(),
        None => _ = status.as_object_mut().map(|status| status.remove(to)),
    };
    copy("accessModes", "accessModes");
    if is_new || volume.is_none() {
        copy("capacity", "capacity");
    }
    copy("volumeAttributesClassName", "currentVolumeAttributesClassName");

    write_status(&PERSISTENT_VOLUME_CLAIM, claim, status)
}
