//! Reconciles PersistentVolumeClaims: Pending, Bound or Lost.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding>.

use api::condition;
use api::kinds::persistent_volume::{fit, index};
use api::kinds::persistent_volume_claim::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, PERSISTENT_VOLUME_CLAIM, SELECTED_NODE,
};
use api::kinds::pod::{self};
use api::kinds::storage_class::{LOCAL, default_of};
use api::quantity::Quantity;
use api_json::Map;
use api_views::{PersistentVolume, PersistentVolumeClaim, Pod};

use super::{Run, bind, normal, pending, plan, provision, reapplied, reclaim, warning};
use crate::resource_ext::ResourceExt;
use crate::{Action, Plan};

impl Run<'_> {
    /// Reconciles a claim and the volumes that refer to it. The volumes of a deleted claim are released.
    pub(super) fn claim(&mut self, namespace: &str, name: &str) -> Plan {
        let claim = self.view.persistent_volume_claims().get(namespace, name);
        let mut plan = claim.as_ref().map(|claim| self.sync_claim(claim)).unwrap_or_default();

        let key = format!("{namespace}/{name}");
        let bound_to = claim.as_ref().map_or("", |claim| claim.spec().volume_name());
        if claim.is_none() || !bound_to.is_empty() {
            let volumes = self.view.persistent_volumes().by_index(index::CLAIM, &key);
            plan.actions
                .extend(volumes.filter(|volume| volume.name() != bound_to).flat_map(|volume| self.volume(&volume)));
        }
        plan
    }

    /// Reconciles one claim.
    pub(super) fn sync_claim(&mut self, claim: &PersistentVolumeClaim) -> Plan {
        match (claim.annotation(BIND_COMPLETED), claim.spec().volume_name()) {
            (Some(_), name) => plan(self.sync_bound(claim, name)),
            (None, "") => self.sync_unbound(claim),
            (None, name) => plan(self.sync_prebound(claim, name)),
        }
    }

    /// Handles an unbound claim that does not name a volume.
    fn sync_unbound(&mut self, claim: &PersistentVolumeClaim) -> Plan {
        let name = fit::class(claim.as_value()).unwrap_or_default();
        let class = self.view.storage_classes().get("", name);
        let delays = class.as_ref().is_some_and(provision::delays);
        if let Some(volume) = self.choose(claim, name, delays) {
            // The view does not show this run's writes, so the next claim would choose the same volume.
            self.taken.insert(volume.name().to_owned());
            return plan(bind::bind(claim, &volume));
        }

        if let Some(update) = self.with_default_class(claim) {
            return plan(vec![update]);
        }
        if delays && claim.annotation(SELECTED_NODE).is_none() {
            return plan(pending(claim, self.waiting_for_consumer(claim)));
        }
        if name.is_empty() {
            return plan(pending(claim, normal(claim, "FailedBinding", UNAVAILABLE)));
        }
        self.provision(claim, class.as_ref(), name)
    }

    /// Returns a volume pre-bound to the claim, or else a free one of its class. With delayed binding, the scheduler
    /// chooses free volumes instead.
    fn choose(&self, claim: &PersistentVolumeClaim, class: &str, delays: bool) -> Option<PersistentVolume> {
        let key = format!("{}/{}", claim.namespace(), claim.name());
        let mut volumes: Vec<PersistentVolume> = self.view.persistent_volumes().by_index(index::CLAIM, &key).collect();

        // A local volume is reserved so that its claim keeps the data, even if the claim's access modes have changed.
        volumes.retain(|volume| has_access_modes(volume, claim) || reclaim::is_local(volume));
        if !delays {
            let free = self.view.persistent_volumes().by_index(index::FREE, class);
            volumes.extend(free.filter(|volume| !self.taken.contains(volume.name())));
        }

        // An invalid selector matches nothing. API validation rejects those anyway.
        fit::best(claim.as_value(), &volumes).ok().flatten().cloned()
    }

    /// Assigns the default StorageClass retroactively to a claim that does not set a class.
    fn with_default_class(&self, claim: &PersistentVolumeClaim) -> Option<Action> {
        if fit::class(claim.as_value()).is_some() {
            return None;
        }

        let class = default_of(self.view.storage_classes().list(""))?;
        let mut new = claim.clone();
        new.spec_mut().set_storage_class_name(class.name());
        bind::changed(&PERSISTENT_VOLUME_CLAIM, claim.as_value(), new.into())
    }

    /// Returns the Event for a claim that waits for its first consumer.
    fn waiting_for_consumer(&self, claim: &PersistentVolumeClaim) -> Action {
        let key = format!("{}/{}", claim.namespace(), claim.name());
        let pods = self.view.pods().by_index(pod::CLAIM_INDEX, &key);
        let waiting: Vec<Pod> = pods.filter(|pod| pod.spec().node_name().is_empty()).collect();
        let names: Vec<&str> = waiting.iter().map(|pod| pod.name()).collect();

        match names.as_slice() {
            [] => normal(claim, "WaitForFirstConsumer", "waiting for first consumer to be created before binding"),
            [name] => normal(claim, "WaitForPodScheduled", format!("waiting for pod {name} to be scheduled")),
            names => {
                normal(claim, "WaitForPodScheduled", format!("waiting for pods {} to be scheduled", names.join(",")))
            }
        }
    }

    /// Handles an unbound claim that names its volume.
    fn sync_prebound(&mut self, claim: &PersistentVolumeClaim, name: &str) -> Vec<Action> {
        let Some(volume) = self.view.persistent_volumes().get("", name) else {
            return bind::claim_phase(claim, "Pending", None).into_iter().collect();
        };

        let free = volume.spec().claim_ref_opt().is_none() && !self.taken.contains(name);
        if free && let Err(mismatch) = check_fit(&volume, claim) {
            let message = format!("Cannot bind to requested volume \"{name}\": {mismatch}");
            return pending(claim, warning(claim, "VolumeMismatch", message));
        }
        if free || fit::is_for(volume.as_value(), claim.as_value()) {
            self.taken.insert(name.to_owned());
            return bind::bind(claim, &volume);
        }

        let event = warning(claim, "FailedBinding", format!("volume \"{name}\" already bound to a different claim."));
        match claim.annotation(BOUND_BY_CONTROLLER) {
            None => pending(claim, event),
            Some(_) => vec![event],
        }
    }

    /// Handles a claim that has been bound.
    fn sync_bound(&self, claim: &PersistentVolumeClaim, name: &str) -> Vec<Action> {
        if name.is_empty() {
            return lost(
                claim,
                "ClaimLost",
                "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
            );
        }
        let Some(volume) = self.view.persistent_volumes().get("", name) else {
            return lost(claim, "ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
        };

        // A claim from exported YAML is already marked as bound.
        let is_reserved = reclaim::is_local(&volume) && fit::is_for(volume.as_value(), claim.as_value());
        if !is_reserved && volume.spec().claim_ref_opt().is_some_and(|reference| reference.uid() != claim.uid()) {
            let is_namesake = index::claim(volume.as_value()) == Some((claim.namespace(), claim.name()));
            if is_namesake && let Some(update) = reapplied::reserve(self.view, &volume) {
                return vec![update];
            }

            let message = "Two claims are bound to the same volume, this one is bound incorrectly";
            return lost(claim, "ClaimMisbound", message);
        }

        let mut actions = bind::bind(claim, &volume);
        if actions.is_empty() && needs_expansion(claim, &volume) {
            actions.push(normal(claim, "ExternalExpanding", "waiting for an external controller to expand this PVC"));
        }
        actions
    }
}

/// Returns whether the claim requests more than its capacity and the driver has not started resizing.
fn needs_expansion(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    if ["", LOCAL].contains(&volume.spec().csi().driver()) {
        return false;
    }

    let Some(capacity) = storage(claim.status().capacity()) else { return false };
    let is_resizing =
        condition::holds(claim.as_value(), "Resizing") || condition::holds(claim.as_value(), "FileSystemResizePending");
    !is_resizing && storage(claim.spec().resources().requests()).is_some_and(|requested| requested > capacity)
}

fn storage(resources: &Map) -> Option<Quantity> {
    Quantity::from_json(resources.get("storage")?).ok()
}

const UNAVAILABLE: &str = "no persistent volumes available for this claim and no storage class is set";

/// Marks a claim as Lost.
fn lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Vec<Action> {
    if claim.status().phase() == "Lost" {
        return Vec::new();
    }

    let update = bind::claim_phase(claim, "Lost", None);
    update.map(|update| update.then(warning(claim, reason, message))).into_iter().collect()
}

/// Why a free volume does not satisfy the claim that names it.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error("the volume is marked for deletion \"{0}\"")]
    BeingDeleted(String),
    #[error("requested PV is too small")]
    TooSmall,
    #[error("storageClassName does not match")]
    Class,
    #[error("incompatible volumeMode")]
    VolumeMode,
    #[error("incompatible accessMode")]
    AccessMode,
}

fn check_fit(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), Mismatch> {
    if volume.is_being_deleted() {
        return Err(Mismatch::BeingDeleted(volume.name().to_owned()));
    }
    if storage(volume.spec().capacity()) < storage(claim.spec().resources().requests()) {
        return Err(Mismatch::TooSmall);
    }
    if fit::class(volume.as_value()).unwrap_or_default() != fit::class(claim.as_value()).unwrap_or_default() {
        return Err(Mismatch::Class);
    }

    if mode_or_default(volume.spec().volume_mode()) != mode_or_default(claim.spec().volume_mode()) {
        return Err(Mismatch::VolumeMode);
    }

    if !has_access_modes(volume, claim) {
        return Err(Mismatch::AccessMode);
    }
    Ok(())
}

fn has_access_modes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let offered = volume.spec().access_modes();
    claim.spec().access_modes().iter().all(|mode| offered.contains(mode))
}

fn mode_or_default(mode: &str) -> &str {
    if mode.is_empty() { "Filesystem" } else { mode }
}
