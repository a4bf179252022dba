//! The [`Round`] methods for storage: claims, volumes, StorageClasses and the pods that wait for them.

use std::collections::BTreeSet;

use api::kinds::persistent_volume_claim::SELECTED_NODE;
use api::kinds::read::text;
use api::meta;
use api_json::Value;
use scheduler::{Choice, reaches};
use supervisor::Error;

use super::hints::Hint;
use super::reserved::Reservation;
use super::round::Round;

/// The upstream scheduler plugin that waits for volumes.
const STORAGE: &str = "VolumeBinding";

impl Round {
    pub(super) fn on_class_change(&mut self, name: &str, object: Option<&Value>) {
        self.snapshot.storage.set_class(name, object);
        self.hints.insert(Hint::Storage);
    }

    pub(super) fn on_driver_change(&mut self, kind: &str, key: &str, object: Option<&Value>) {
        self.snapshot.storage.set_driver(kind, key, object);
        self.hints.insert(Hint::Storage);
    }

    /// A volume's change may arrive before or after its claim's.
    pub(super) fn on_volume_change(&mut self, name: &str, object: Option<Value>) {
        let reference = |field: &str| object.as_ref().map_or("", |one| text(one, &format!("/spec/claimRef/{field}")));
        let claim = format!("{}/{}", reference("namespace"), reference("name"));
        self.snapshot.storage.set_volume(name, object);
        self.hints.insert(Hint::Storage);
        self.reserved.waiting_for(&claim).iter().for_each(|pod| self.bind_if_ready(pod));
    }

    pub(super) fn on_claim_change(&mut self, key: &str, object: Option<Value>) {
        let selected = |claim: Option<&Value>| claim.is_some_and(|one| meta::annotation(one, SELECTED_NODE).is_some());
        let before = selected(self.snapshot.storage.claim(key).map(|claim| &**claim));
        let given_back = before && !selected(object.as_ref());
        self.snapshot.storage.set_claim(key, object);
        self.hints.insert(Hint::Storage);
        let name = key.rsplit('/').next().unwrap_or_default();
        for pod in self.reserved.waiting_for(key) {
            match given_back {
                // The pod may get another node. The message is upstream's.
                true => self.unreserve(&pod, STORAGE, &format!("provisioning failed for PVC {name:?}")),
                false => self.bind_if_ready(&pod),
            }
        }
    }

    /// Assumes the volume decisions, so that other pods cannot take them. Returns those that no other pod is already
    /// writing: each claim with its volume, if it has one.
    pub(super) fn assume_volumes(&mut self, choices: &[Choice], node: &str) -> Vec<(Value, Option<Value>)> {
        let storage = &mut self.snapshot.storage;
        let unwritten: Vec<&Choice> = choices.iter().filter(|choice| storage.assume(choice, node)).collect();
        let chosen = |choice: &Choice| {
            let volume = match choice {
                Choice::Bind { volume, .. } => Some(storage.volume(volume)?.clone()),
                Choice::Provision { .. } => None,
            };
            Some((storage.claim(choice.claim())?.to_value(), volume))
        };
        unwritten.into_iter().filter_map(chosen).collect()
    }

    /// Handles the result of writing volume decisions. After a failure, every pod that waits for one of the claims is
    /// unreserved.
    pub(super) fn chosen(&mut self, claims: &[String], result: &Result<(), Error>) {
        let waiting: BTreeSet<String> = claims.iter().flat_map(|claim| self.reserved.waiting_for(claim)).collect();
        for pod in waiting {
            match result {
                Ok(()) => self.bind_if_ready(&pod),
                Err(error) => self.unreserve(&pod, STORAGE, &error.to_string()),
            }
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
            return self.unreserve(key, STORAGE, "its claims were bound to volumes that the node cannot access");
        }
        match self.has_devices(&pod.waiting.pod.uid, &pod.devices) {
            Ok(true) => {}
            Ok(false) => return,
            Err(why) => return self.unreserve(key, "DynamicResources", &why),
        }
        if let Some(pod) = self.release(key) {
            self.bind_to(key.to_owned(), pod.waiting.object, pod.node);
        }
    }

    /// Removes a pod's reservation and its assumed volumes.
    pub(super) fn release(&mut self, key: &str) -> Option<Reservation> {
        let reservation = self.reserved.remove(key)?;
        reservation.choices.iter().for_each(|choice| self.snapshot.storage.forget(choice));
        self.hints.insert(Hint::Storage);
        Some(reservation)
    }

    /// Unreserves the pods whose deadline has passed.
    pub(super) fn expire(&mut self) {
        for key in self.reserved.overdue(self.now()) {
            let waits_for_devices = self.reserved.get(&key).is_some_and(|pod| pod.choices.is_empty());
            match waits_for_devices {
                true => self.unreserve(&key, "DynamicResources", "device binding timeout"),
                false => self.unreserve(&key, STORAGE, "timed out waiting for the condition"),
            }
        }
    }
}
