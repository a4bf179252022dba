//! Reconciles PersistentVolumes: Available, Bound or Released.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#phase>.

use api::kinds::persistent_volume::{PROVISIONED_BY, index};
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::read::text;
use api::meta;
use api_json::Value;

use super::{Run, bind, reclaim, warning};
use crate::Action;

impl Run<'_> {
    /// Reconciles a volume against the current state of its claim.
    pub(super) fn volume(&self, volume: &Value) -> Vec<Action> {
        let uid = text(volume, "/spec/claimRef/uid");
        let Some((namespace, name)) = index::claim(volume).filter(|_| !uid.is_empty()) else {
            return self.free(volume);
        };
        let claim = self.view.get(&PERSISTENT_VOLUME_CLAIM, namespace, name).filter(|claim| meta::uid(claim) == uid);
        let Some(claim) = claim else { return self.released(volume) };
        match text(&claim, "/spec/volumeName") {
            // Reconciling the claim completes the binding.
            "" => mode_mismatch_events(volume, &claim),
            has if has == meta::name(volume) => bind::volume_phase(volume, "Bound", "").into_iter().collect(),
            _ if is_for_one_claim(volume) => self.released(volume),
            _ => bind::unbind(volume).into_iter().collect(),
        }
    }

    /// Handles an unbound volume, which may be reserved for a claim.
    fn free(&self, volume: &Value) -> Vec<Action> {
        if meta::is_being_deleted(volume) && reclaim::is_local(volume) {
            return reclaim::delete_local(self.view, volume);
        }
        bind::volume_phase(volume, "Available", "").into_iter().collect()
    }

    /// Handles a volume whose claim is deleted: sets it to Released first, then reclaims it.
    fn released(&self, volume: &Value) -> Vec<Action> {
        match text(volume, "/status/phase") {
            "Released" | "Failed" => reclaim::reclaim(self.view, volume),
            _ => bind::volume_phase(volume, "Released", "").into_iter().collect(),
        }
    }
}

/// Returns whether the volume was provisioned for its claim and is deleted with it.
fn is_for_one_claim(volume: &Value) -> bool {
    meta::annotation(volume, PROVISIONED_BY).is_some()
        && text(volume, "/spec/persistentVolumeReclaimPolicy") == "Delete"
}

/// Returns Events if a pre-bound volume and claim have different volume modes.
fn mode_mismatch_events(volume: &Value, claim: &Value) -> Vec<Action> {
    let is_block = |object: &Value| text(object, "/spec/volumeMode") == "Block";
    if is_block(volume) == is_block(claim) {
        return Vec::new();
    }
    let what = |bound: &str, to: &str| format!("Cannot bind {bound} to {to} due to incompatible volumeMode.");
    let (own, its) = (meta::name(volume), meta::name(claim));
    let of_volume = what("PersistentVolume", &format!("requested PersistentVolumeClaim \"{its}\""));
    let of_claim = what(&format!("PersistentVolume \"{own}\""), "requested PersistentVolumeClaim");
    vec![warning(volume, "VolumeMismatch", of_volume), warning(claim, "VolumeMismatch", of_claim)]
}
