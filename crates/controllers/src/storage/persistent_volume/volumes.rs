//! Reconciles PersistentVolumes: Available, Bound or Released.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#phase>.

use api::kinds::persistent_volume::{PROVISIONED_BY, index};
use api_views::{PersistentVolume, PersistentVolumeClaim};

use super::{Run, bind, reapplied, reclaim, warning};
use crate::Action;
use crate::resource_ext::ResourceExt;

impl Run<'_> {
    /// Reconciles a volume against the current state of its claim.
    pub(super) fn volume(&self, volume: &PersistentVolume) -> Vec<Action> {
        let Some((namespace, name)) = index::claim(volume.as_value()) else { return self.free(volume) };
        let uid = volume.spec().claim_ref().uid();
        if uid.is_empty() {
            return self.free(volume);
        }

        // A new claim with the same name is another claim, and must not inherit the data.
        let claim = self.view.persistent_volume_claims().get(namespace, name).filter(|claim| claim.uid() == uid);
        let Some(claim) = claim else {
            return reapplied::reserve(self.view, volume).map_or_else(|| self.released(volume), |update| vec![update]);
        };

        match claim.spec().volume_name() {
            // Reconciling the claim completes the binding.
            "" => mode_mismatch_events(volume, &claim),
            bound_to if bound_to == volume.name() => bind::volume_phase(volume, "Bound", "").into_iter().collect(),
            // The claim was bound to another volume while this one was being provisioned for it.
            _ if is_for_one_claim(volume) => self.released(volume),
            _ => bind::unbind(volume).into_iter().collect(),
        }
    }

    /// Handles an unbound volume, which may be reserved for a claim.
    fn free(&self, volume: &PersistentVolume) -> Vec<Action> {
        if volume.is_being_deleted() && reclaim::is_local(volume) {
            return reclaim::delete_local(self.view, volume);
        }
        bind::volume_phase(volume, "Available", "").into_iter().collect()
    }

    /// Handles a volume whose claim is deleted: sets it to Released first, then reclaims it.
    fn released(&self, volume: &PersistentVolume) -> Vec<Action> {
        match volume.status().phase() {
            "Released" | "Failed" => reclaim::reclaim(self.view, volume),
            _ => bind::volume_phase(volume, "Released", "").into_iter().collect(),
        }
    }
}

/// Returns whether the volume was provisioned for its claim and is deleted with it.
fn is_for_one_claim(volume: &PersistentVolume) -> bool {
    volume.annotation(PROVISIONED_BY).is_some() && volume.spec().persistent_volume_reclaim_policy() == "Delete"
}

/// Returns Events if a pre-bound volume and claim have different volume modes.
fn mode_mismatch_events(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Vec<Action> {
    if (volume.spec().volume_mode() == "Block") == (claim.spec().volume_mode() == "Block") {
        return Vec::new();
    }

    let message = |bound: &str, to: &str| format!("Cannot bind {bound} to {to} due to incompatible volumeMode.");
    let of_volume = message("PersistentVolume", &format!("requested PersistentVolumeClaim \"{}\"", claim.name()));
    let of_claim = message(&format!("PersistentVolume \"{}\"", volume.name()), "requested PersistentVolumeClaim");
    vec![warning(volume, "VolumeMismatch", of_volume), warning(claim, "VolumeMismatch", of_claim)]
}
