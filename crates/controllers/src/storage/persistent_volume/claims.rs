//! Reconciles PersistentVolumeClaims: Pending, Bound or Lost.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#binding>.

use api::kinds::persistent_volume::{fit, index};
use api::kinds::persistent_volume_claim::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, PERSISTENT_VOLUME_CLAIM, SELECTED_NODE,
};
use api::kinds::pod::{self};
use api::kinds::storage_class::{LOCAL, default_of};
use api::quantity::Quantity;
use api::{condition, meta};
use api_json::Value;
use api_views::{PersistentVolume, PersistentVolumeClaim, Pod};

use super::{Run, bind, normal, pending, plan, provision, warning};
use crate::{Action, Plan};

impl Run<'_> {
    /// Reconciles a claim and the volumes that refer to it. The volumes of a deleted claim are released.
    pub(super) fn claim(&mut self, namespace: &str, name: &str) -> Plan {
        let claim = self.view.persistent_volume_claims().get(namespace, name);
        let mut all = claim.as_ref().map(|claim| self.sync_claim(claim)).unwrap_or_default();
        let key = format!("{namespace}/{name}");
        let own = claim.as_ref().map_or("", |claim| claim.spec().volume_name());
        if claim.is_none() || !own.is_empty() {
            let volumes = self.view.persistent_volumes().by_index(index::CLAIM, &key);
            all.actions.extend(volumes.filter(|one| meta::name(one) != own).flat_map(|one| self.volume(&one)));
        }
        all
    }

    /// Reconciles one claim.
    pub(super) fn sync_claim(&mut self, claim: &PersistentVolumeClaim) -> Plan {
        match (meta::annotation(claim, BIND_COMPLETED), claim.spec().volume_name()) {
            (Some(_), name) => plan(self.sync_bound(claim, name)),
            (None, "") => self.sync_unbound(claim),
            (None, name) => plan(self.sync_prebound(claim, name)),
        }
    }

    /// Handles an unbound claim that does not name a volume.
    fn sync_unbound(&mut self, claim: &PersistentVolumeClaim) -> Plan {
        let name = fit::class(claim).unwrap_or_default();
        let class = self.view.storage_classes().get("", name);
        let delays = class.as_ref().is_some_and(provision::delays);
        if let Some(volume) = self.choose(claim, name, delays) {
            self.taken.insert(meta::name(&volume).to_owned());
            return plan(bind::bind(claim, &volume));
        }
        if let Some(update) = self.with_default_class(claim) {
            return plan(vec![update]);
        }
        match name {
            _ if delays && meta::annotation(claim, SELECTED_NODE).is_none() => {
                plan(pending(claim, self.waiting_for_consumer(claim)))
            }
            "" => plan(pending(claim, normal(claim, "FailedBinding", UNAVAILABLE))),
            _ => self.provision(claim, class.as_ref(), name),
        }
    }

    /// Returns a volume pre-bound to the claim, or else a free one of its class. With delayed binding, the scheduler
    /// chooses free volumes instead.
    fn choose(&self, claim: &PersistentVolumeClaim, class: &str, delays: bool) -> Option<PersistentVolume> {
        let key = format!("{}/{}", meta::namespace(claim), meta::name(claim));
        let mut volumes: Vec<PersistentVolume> = self.view.persistent_volumes().by_index(index::CLAIM, &key).collect();
        if !delays {
            let free = self.view.persistent_volumes().by_index(index::FREE, class);
            volumes.extend(free.filter(|volume| !self.taken.contains(meta::name(volume))));
        }
        // An invalid selector matches nothing. API validation rejects those anyway.
        fit::best(claim, &volumes).ok().flatten().cloned()
    }

    /// Assigns the default StorageClass retroactively to a claim that does not set a class.
    fn with_default_class(&self, claim: &PersistentVolumeClaim) -> Option<Action> {
        if fit::class(claim).is_some() {
            return None;
        }
        let mut new = claim.clone();
        new["spec"]["storageClassName"] = meta::name(&*default_of(self.view.storage_classes().list(""))?).into();
        bind::changed(&PERSISTENT_VOLUME_CLAIM, claim, new.into())
    }

    /// Returns the Event for a claim that waits for its first consumer.
    fn waiting_for_consumer(&self, claim: &PersistentVolumeClaim) -> Action {
        let key = format!("{}/{}", meta::namespace(claim), meta::name(claim));
        let pods = self.view.pods().by_index(pod::CLAIM_INDEX, &key);
        let waiting: Vec<Pod> = pods.filter(|pod| pod.spec().node_name().is_empty()).collect();
        let names: Vec<&str> = waiting.iter().map(|pod| meta::name(pod)).collect();
        match names.as_slice() {
            [] => normal(claim, "WaitForFirstConsumer", "waiting for first consumer to be created before binding"),
            [one] => normal(claim, "WaitForPodScheduled", format!("waiting for pod {one} to be scheduled")),
            all => normal(claim, "WaitForPodScheduled", format!("waiting for pods {} to be scheduled", all.join(","))),
        }
    }

    /// Handles an unbound claim that names its volume.
    fn sync_prebound(&mut self, claim: &PersistentVolumeClaim, name: &str) -> Vec<Action> {
        let Some(volume) = self.view.persistent_volumes().get("", name) else {
            return bind::claim_phase(claim, "Pending", None).into_iter().collect();
        };
        let free = volume.spec().claim_ref_opt().is_none() && !self.taken.contains(name);
        if free && let Some(why) = mismatch(&volume, claim) {
            let why = format!("Cannot bind to requested volume \"{name}\": {why}");
            return pending(claim, warning(claim, "VolumeMismatch", why));
        }
        if free || fit::is_for(&volume, claim) {
            self.taken.insert(name.to_owned());
            return bind::bind(claim, &volume);
        }
        let why = warning(claim, "FailedBinding", format!("volume \"{name}\" already bound to a different claim."));
        match meta::annotation(claim, BOUND_BY_CONTROLLER) {
            None => pending(claim, why),
            Some(_) => vec![why],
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
        let free = volume.spec().claim_ref_opt().is_none();
        if free || volume.spec().claim_ref().uid() == meta::uid(claim) {
            let mut actions = bind::bind(claim, &volume);
            if actions.is_empty() && needs_expansion(claim, &volume) {
                const WHY: &str = "waiting for an external controller to expand this PVC";
                actions.push(normal(claim, "ExternalExpanding", WHY));
            }
            return actions;
        }
        lost(claim, "ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
    }
}

/// Returns whether the claim requests more than its capacity and the driver has not started resizing.
fn needs_expansion(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let size = |at: &str| claim.pointer(at).and_then(|size| Quantity::from_json(size).ok());
    let Some(has) = size("/status/capacity/storage").filter(|_| !["", LOCAL].contains(&volume.spec().csi().driver()))
    else {
        return false;
    };
    let is_resizing = ["Resizing", "FileSystemResizePending"].iter().any(|sort| condition::holds(claim, sort));
    size("/spec/resources/requests/storage") > Some(has) && !is_resizing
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

/// Returns why a free volume does not satisfy the claim that names it.
fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let size = |object: &Value, at: &str| object.pointer(at).and_then(|size| Quantity::from_json(size).ok());
    let class = |object| fit::class(object).unwrap_or_default().to_owned();
    let mode = |mode: &str| mode.replace("Filesystem", "");
    let offered = volume.spec().access_modes();
    let checks = [
        (meta::is_being_deleted(volume), format!("the volume is marked for deletion \"{}\"", meta::name(volume))),
        (
            size(volume, "/spec/capacity/storage") < size(claim, "/spec/resources/requests/storage"),
            "requested PV is too small".into(),
        ),
        (class(volume) != class(claim), "storageClassName does not match".into()),
        (mode(volume.spec().volume_mode()) != mode(claim.spec().volume_mode()), "incompatible volumeMode".into()),
        (!claim.spec().access_modes().iter().all(|mode| offered.contains(mode)), "incompatible accessMode".into()),
    ];
    checks.into_iter().find(|(differs, _)| *differs).map(|(_, why)| why)
}
