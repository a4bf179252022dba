//! The scheduler's cache of PVCs, volumes and StorageClasses, including the bindings assumed for pods about to be
//! bound.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-classes/#volume-binding-mode>.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use api::kinds::persistent_volume::fit::class;
use api::kinds::persistent_volume_claim::{BIND_COMPLETED, SELECTED_NODE};
use api::meta;
use api_json::Value;
use api_views::{CSIDriver, CSINode, PersistentVolume, PersistentVolumeClaim, StorageClass};

mod class;
mod drivers;
mod pod_volumes;
mod volume;

pub(crate) use class::Class;
pub(crate) use drivers::Drivers;
pub(crate) use pod_volumes::{ClassUsage, PodVolumes};
pub(crate) use volume::Volume;

/// The storage state that volume filters use.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// Keyed by namespace and name.
    claims: HashMap<String, PersistentVolumeClaim>,
    volumes: BTreeMap<String, Volume>,
    /// The unbound volumes, by class.
    free: HashMap<String, BTreeSet<String>>,
    classes: HashMap<String, Class>,
    /// The assumed choices whose write has not been observed yet, by claim.
    assumptions: HashMap<String, Assumption>,
    /// The claim of each assumed volume.
    assumed_volumes: HashMap<String, String>,
    pub(crate) drivers: Drivers,
}

/// What must happen to a claim before its pod is bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Bind the claim to an existing volume.
    Bind {
        /// The claim's namespace and name.
        claim: String,
        /// The volume's name.
        volume: String,
    },
    /// Provision a volume for the claim on the pod's node.
    Provision {
        /// The claim's namespace and name.
        claim: String,
    },
}

/// Identifies a volume that counts towards a CSI driver's limit.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct CsiVolume {
    pub(crate) driver: String,
    handle: String,
}

/// An assumed choice for a claim.
#[derive(Clone, Debug)]
struct Assumption {
    choice: Choice,
    node: String,
    /// The number of pods that depend on it.
    pods: usize,
}

impl Choice {
    /// Returns the claim's key.
    #[must_use]
    pub fn claim(&self) -> &str {
        match self {
            Self::Bind { claim, .. } | Self::Provision { claim } => claim,
        }
    }
}

impl Storage {
    /// Adds, updates or removes a PVC. `key` is its namespace and name.
    pub fn set_claim(&mut self, key: &str, claim: Option<Value>) {
        match claim {
            Some(claim) => _ = self.claims.insert(key.to_owned(), claim.into()),
            None => _ = self.claims.remove(key),
        }
    }

    /// Adds, updates or removes a volume.
    pub fn set_volume(&mut self, name: &str, volume: Option<Value>) {
        if let Some(old) = self.volumes.remove(name)
            && let Some(names) = self.free.get_mut(old.class())
        {
            names.remove(name);
        }
        self.free.retain(|_, names| !names.is_empty());

        let Some(volume) = volume.map(Volume::new) else { return };
        if volume.is_free() {
            self.free.entry(volume.class().to_owned()).or_default().insert(name.to_owned());
        }
        self.volumes.insert(name.to_owned(), volume);
    }

    /// Adds, updates or removes a StorageClass.
    pub fn set_class(&mut self, name: &str, class: Option<&Value>) {
        match class {
            Some(class) => _ = self.classes.insert(name.to_owned(), Class::read(StorageClass::of(class))),
            None => _ = self.classes.remove(name),
        }
    }

    /// Adds, updates or removes a CSINode, CSIDriver or CSIStorageCapacity. `key` is its name, or its namespace and
    /// name.
    pub fn set_driver(&mut self, kind: &str, key: &str, object: Option<&Value>) {
        match kind {
            "CSINode" => self.drivers.set_node(key, object.map(CSINode::of)),
            "CSIDriver" => self.drivers.set_driver(key, object.map(CSIDriver::of)),
            _ => self.drivers.set_capacity(key, object),
        }
    }

    /// Returns the CSI driver and handle of a claim's volume. An unprovisioned volume uses the claim's key as its
    /// handle.
    pub(crate) fn csi_volume(&self, key: &str) -> Option<CsiVolume> {
        let claim = self.claim(key)?;
        let volume = self.volume(claim.spec().volume_name()).map(PersistentVolume::of);
        let driver = match volume {
            Some(volume) => volume.spec().csi().driver(),
            None => &self.classes.get(class(claim.as_value())?)?.provisioner,
        };
        if driver.is_empty() {
            return None;
        }

        let handle = volume.map_or(key, |volume| volume.spec().csi().volume_handle());
        Some(CsiVolume { driver: driver.to_owned(), handle: handle.to_owned() })
    }

    /// Returns a PVC by namespace and name.
    #[must_use]
    pub fn claim(&self, key: &str) -> Option<&PersistentVolumeClaim> {
        self.claims.get(key)
    }

    /// Returns a stored volume.
    #[must_use]
    pub fn volume(&self, name: &str) -> Option<&Value> {
        self.volumes.get(name).map(AsRef::as_ref)
    }

    /// Returns whether the claim is fully bound and its volume is in the cache.
    #[must_use]
    pub fn is_bound(&self, key: &str) -> bool {
        let Some(claim) = self.claim(key).filter(|claim| bound(claim)) else { return false };
        claim.status().phase() == "Bound" && self.volumes.contains_key(claim.spec().volume_name())
    }

    /// Reserves a choice for a pod on a node until it is forgotten. Returns `false` if another pod that shares the
    /// claim already reserved it.
    pub fn assume(&mut self, choice: &Choice, node: &str) -> bool {
        if let Some(existing) = self.assumptions.get_mut(choice.claim()) {
            existing.pods += 1;
            return false;
        }

        if let Choice::Bind { claim, volume } = choice {
            self.assumed_volumes.insert(volume.clone(), claim.clone());
        }

        let assumption = Assumption { choice: choice.clone(), node: node.to_owned(), pods: 1 };
        self.assumptions.insert(choice.claim().to_owned(), assumption);
        true
    }

    /// Releases one pod's reservation of a choice.
    pub fn forget(&mut self, choice: &Choice) {
        let Some(existing) = self.assumptions.get_mut(choice.claim()) else { return };
        existing.pods -= 1;
        if existing.pods > 0 {
            return;
        }

        if let Some(Assumption { choice: Choice::Bind { volume, .. }, .. }) = self.assumptions.remove(choice.claim()) {
            self.assumed_volumes.remove(&volume);
        }
    }

    /// Returns the node on which a claim's volume is being provisioned.
    fn node_of<'a>(&'a self, key: &str, claim: &'a PersistentVolumeClaim) -> Option<&'a str> {
        if let Some(selected) = meta::annotation(claim.as_value(), SELECTED_NODE) {
            return Some(selected);
        }

        let assumption = self.assumptions.get(key)?;
        match assumption.choice {
            Choice::Provision { .. } => Some(&assumption.node),
            Choice::Bind { .. } => None,
        }
    }

    /// Returns the class of an unbound claim with delayed binding.
    fn delayed(&self, claim: &PersistentVolumeClaim) -> Option<&Class> {
        let is_unbound = claim.spec().volume_name().is_empty();
        self.classes.get(class(claim.as_value())?).filter(|class| class.delays_binding && is_unbound)
    }

    /// Returns the volume assumed for a claim.
    fn assumed_volume(&self, key: &str) -> Option<&Volume> {
        match &self.assumptions.get(key)?.choice {
            Choice::Bind { volume, .. } => self.volumes.get(volume),
            Choice::Provision { .. } => None,
        }
    }

    /// Returns the free volumes of the claim's class that are not assumed for any claim.
    fn candidates<'a>(&'a self, claim: &PersistentVolumeClaim) -> impl Iterator<Item = &'a Volume> {
        let names = self.free.get(class(claim.as_value()).unwrap_or_default()).into_iter().flatten();
        names.filter(|name| !self.assumed_volumes.contains_key(*name)).map(|name| &self.volumes[name])
    }
}

fn bound(claim: &PersistentVolumeClaim) -> bool {
    !claim.spec().volume_name().is_empty() && meta::annotation(claim.as_value(), BIND_COMPLETED).is_some()
}

/// Returns whether the claim is ReadWriteOncePod.
pub(crate) fn is_single_pod(claim: &PersistentVolumeClaim) -> bool {
    claim.spec().access_modes().iter().any(|mode| mode == "ReadWriteOncePod")
}

#[cfg(test)]
mod tests;
