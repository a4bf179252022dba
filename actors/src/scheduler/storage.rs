//! The [`Round`] methods for storage: claims, volumes, StorageClasses and the pods that wait for them.

use std::collections::BTreeSet;

use api::kinds::persistent_volume_claim::SELECTED_NODE;
use api::meta;
use api_json::Value;
use api_views::{PersistentVolume, PersistentVolumeClaim};
use scheduler::{Choice, reaches};
use supervisor::Error;

use super::devices::DYNAMIC_RESOURCES;
use super::hints::Hint;
use super::reserved::Reservation;
use super::round::{Round, WriteResult};

/// The upstream scheduler plugin that waits for volumes.
const VOLUME_BINDING: &str = "VolumeBinding";

/// A decision about a claim that has yet to be written.
struct VolumeBinding {
    claim: PersistentVolumeClaim,
    /// `None` if a volume must be provisioned.
    volume: Option<PersistentVolume>,
}

impl Round {
    pub(super) fn on_class_change(&mut self, name: &str, object: Option<&Value>) {
        self.snapshot.storage.set_class(name, object);
        self.hints.insert(Hint::Storage);
    }

    pub(super) fn on_driver_change(&mut self, kind: &str, key: &str, object: Option<&Value>) {
        self.snapshot.storage.set_driver(kind, key, object);
        self.hints.insert(Hint::Storage);
    }

    /// Updates a volume, and binds the pods that wait for its claim. A volume's change may arrive before or after its
    /// claim's.
    pub(super) fn on_volume_change(&mut self, name: &str, object: Option<Value>) {
        let claim_ref = object.as_ref().map(|volume| PersistentVolume::of(volume).spec().claim_ref());
        let claim_key = claim_ref.map(|claim| format!("{}/{}", claim.namespace(), claim.name()));
        self.snapshot.storage.set_volume(name, object);
        self.hints.insert(Hint::Storage);

        if let Some(claim_key) = claim_key {
            self.bind_waiting_for(&claim_key);
        }
    }

    pub(super) fn on_claim_change(&mut self, key: &str, object: Option<Value>) {
        let has_selected_node = |claim: &Value| meta::annotation(claim, SELECTED_NODE).is_some();
        let was_selected = self.snapshot.storage.claim(key).is_some_and(|claim| has_selected_node(claim.as_value()));
        let is_selected = object.as_ref().is_some_and(has_selected_node);
        self.snapshot.storage.set_claim(key, object);
        self.hints.insert(Hint::Storage);

        // A provisioner removes the annotation if it cannot use that node.
        let has_provisioning_failed = was_selected && !is_selected;
        if !has_provisioning_failed {
            return self.bind_waiting_for(key);
        }

        let name = key.rsplit('/').next().unwrap_or_default();
        for pod in self.reserved.waiting_for(key) {
            // The pod may get another node. The message is upstream's.
            self.unreserve(&pod, VOLUME_BINDING, &format!("provisioning failed for PVC {name:?}"));
        }
    }

    /// Starts writing the volume decisions for a pod's claims. The pod is bound once the claims are.
    pub(super) fn bind_volumes(&mut self, node: String, choices: &[Choice]) {
        let bindings: Vec<_> = choices.iter().filter_map(|choice| self.assume_volume(choice, &node)).collect();
        let claims = choices.iter().map(|choice| choice.claim().to_owned()).collect();

        let client = self.client.clone();
        self.binds.spawn(async move {
            for VolumeBinding { claim, volume } in &bindings {
                if let Err(error) = client.bind_claim(claim, volume.as_ref(), &node).await {
                    return WriteResult::Chosen(claims, Err(error));
                }
            }
            WriteResult::Chosen(claims, Ok(()))
        });
    }

    /// Assumes a volume decision, so that other pods cannot take the volume. Returns `None` if the decision is already
    /// being written for another pod.
    fn assume_volume(&mut self, choice: &Choice, node: &str) -> Option<VolumeBinding> {
        let storage = &mut self.snapshot.storage;
        if !storage.assume(choice, node) {
            return None;
        }

        let volume = match choice {
            Choice::Bind { volume, .. } => Some(storage.volume(volume)?.clone().into()),
            Choice::Provision { .. } => None,
        };
        Some(VolumeBinding { claim: storage.claim(choice.claim())?.clone(), volume })
    }

    /// Handles the result of writing volume decisions. After a failure, every pod that waits for one of the claims is
    /// unreserved.
    pub(super) fn on_volumes_chosen(&mut self, claims: &[String], result: &Result<(), Error>) {
        let waiting: BTreeSet<String> = claims.iter().flat_map(|claim| self.reserved.waiting_for(claim)).collect();
        for pod in waiting {
            match result {
                Ok(()) => self.bind_if_ready(&pod),
                Err(error) => self.unreserve(&pod, VOLUME_BINDING, &error.to_string()),
            }
        }
    }

    /// Binds those of a claim's pods that wait for nothing else.
    pub(super) fn bind_waiting_for(&mut self, claim: &str) {
        for pod in self.reserved.waiting_for(claim) {
            self.bind_if_ready(&pod);
        }
    }

    /// Binds a pod once all its claims are bound to volumes that its node can access, and its devices are ready.
    pub(super) fn bind_if_ready(&mut self, key: &str) {
        let storage = &self.snapshot.storage;
        let Some(pod) = self.reserved.get(key) else { return };
        if !pod.choices.iter().all(|choice| storage.is_bound(choice.claim())) {
            return;
        }
        if !reaches(&pod.waiting.pod, &pod.node, &self.snapshot) {
            return self.unreserve(key, VOLUME_BINDING, "its claims were bound to volumes that the node cannot access");
        }

        for claim in &pod.devices {
            match self.snapshot.devices.is_ready(claim, &pod.waiting.pod.uid) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return self.unreserve(key, DYNAMIC_RESOURCES, &error.to_string()),
            }
        }

        if let Some(pod) = self.release(key) {
            self.bind_to(key.to_owned(), pod.waiting.object, pod.node);
        }
    }

    /// Removes a pod's reservation and its assumed volumes.
    pub(super) fn release(&mut self, key: &str) -> Option<Reservation> {
        let reservation = self.reserved.remove(key)?;
        for choice in &reservation.choices {
            self.snapshot.storage.forget(choice);
        }

        self.hints.insert(Hint::Storage);
        Some(reservation)
    }

    /// Unreserves the pods whose deadline has passed.
    pub(super) fn expire(&mut self) {
        for key in self.reserved.overdue(self.now()) {
            let waits_for_devices = self.reserved.get(&key).is_some_and(|pod| pod.choices.is_empty());
            if waits_for_devices {
                self.unreserve(&key, DYNAMIC_RESOURCES, "device binding timeout");
            } else {
                self.unreserve(&key, VOLUME_BINDING, "timed out waiting for the condition");
            }
        }
    }
}
