//! A pod's PVCs, resolved once per scheduling attempt.
//! Spec: VolumeBinding in <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::persistent_volume::fit;
use api::meta;
use api_views::{OwnerReference, PersistentVolumeClaim};

use super::drivers::{is_in_zone, requested_bytes};
use super::{Choice, Class, Drivers, Storage, Volume, bound, is_single_pod};
use crate::node::Node;
use crate::pod::Pod;
use crate::snapshot::ClusterSnapshot;

/// A problem with one of a pod's PVCs that makes every node infeasible.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClaimError {
    #[error("waiting for ephemeral volume controller to create the persistentvolumeclaim {0:?}")]
    NotCreated(String),
    #[error("persistentvolumeclaim {0:?} not found")]
    NotFound(String),
    #[error("persistentvolumeclaim {claim:?} bound to non-existent persistentvolume {volume:?}")]
    Lost { claim: String, volume: String },
    #[error("persistentvolumeclaim {0:?} is being deleted")]
    BeingDeleted(String),
    #[error("PVC {claim:?} was not created for pod {pod:?} (pod is not owner)")]
    NotOwned { claim: String, pod: String },
    #[error("persistentvolume {0:?} is being moved or restored")]
    VolumeHeld(String),
    #[error("pod has unbound immediate PersistentVolumeClaims")]
    UnboundImmediate,
}

/// Why a node cannot provide a pod's volumes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeConflict {
    #[error("node(s) didn't match PersistentVolume's node affinity")]
    NodeAffinity,
    /// A claim has no volume on the node, and none can be provisioned.
    #[error("node(s) didn't find available persistent volumes to bind")]
    NoneAvailable,
    #[error("node(s) did not have enough free storage")]
    NoCapacity,
    #[error("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)")]
    MissingVolume,
}

/// The volume requirements of one pod.
#[derive(Default)]
pub(crate) struct PodVolumes<'a> {
    /// The volumes of the bound claims, or `None` for a missing volume.
    bound: Vec<Option<&'a Volume>>,
    /// The delayed-binding claims, smallest first.
    waiting: Vec<DelayedClaim<'a>>,
    /// Whether another pod uses one of its ReadWriteOncePod claims.
    pub(crate) taken: bool,
    /// Its ReadWriteOncePod claims.
    exclusive: Vec<&'a PersistentVolumeClaim>,
}

/// The bytes that a pod requests of one storage class, and the bytes that they are taken from.
#[derive(Debug, Default)]
pub(crate) struct ClassUsage {
    pub(crate) requested: i64,
    pub(crate) capacity: i64,
}

/// An unbound claim with delayed binding.
struct DelayedClaim<'a> {
    key: String,
    claim: &'a PersistentVolumeClaim,
    class: &'a Class,
    candidates: Vec<&'a Volume>,
    /// Whether a volume is already assumed for another pod with this claim, so that none is provisioned.
    is_assumed: bool,
    /// The node on which its volume is being provisioned.
    node: Option<&'a str>,
    drivers: &'a Drivers,
}

impl<'a> PodVolumes<'a> {
    /// Resolves a pod's claims.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if no node can be feasible.
    pub(crate) fn of(pod: &Pod, snapshot: &'a ClusterSnapshot) -> Result<Self, ClaimError> {
        let storage = &snapshot.storage;
        let mut volumes = Self::default();
        let mut has_unbound_immediate = false;

        for (name, ephemeral) in &pod.claims {
            let key = format!("{}/{name}", pod.namespace);
            let claim = resolve_claim(storage, &key, pod, *ephemeral)?;
            if is_single_pod(claim) {
                volumes.taken |= snapshot.uses_of_claim(&key) > 0;
                volumes.exclusive.push(claim);
            }

            if bound(claim) {
                volumes.bound.push(storage.volumes.get(claim.spec().volume_name()));
            } else if let Some(class) = storage.delayed(claim) {
                volumes.waiting.push(DelayedClaim::of(storage, key, claim, class));
            } else {
                has_unbound_immediate = true;
            }
        }

        if let Some(held) = volumes.bound.iter().flatten().find(|volume| volume.is_held()) {
            return Err(ClaimError::VolumeHeld(held.name().to_owned()));
        }
        if has_unbound_immediate {
            return Err(ClaimError::UnboundImmediate);
        }

        volumes.waiting.sort_by_key(|delayed| requested_bytes(delayed.claim));
        Ok(volumes)
    }

    /// Returns the choices needed to run the pod on a node.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if the node is not feasible.
    pub(crate) fn on(&self, node: &Node) -> Result<Vec<Choice>, VolumeConflict> {
        for volume in &self.bound {
            let volume = volume.ok_or(VolumeConflict::MissingVolume)?;
            if !volume.is_reached_by(node) {
                return Err(VolumeConflict::NodeAffinity);
            }
        }

        let mut taken = BTreeSet::new();
        self.waiting.iter().map(|delayed| delayed.on(node, &mut taken)).collect()
    }

    /// Returns whether the pod has claims whose volume depends on the node.
    pub(crate) fn has_unbound(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the usage of each class by the pod's unbound claims on a feasible node. As upstream, volumes to be
    /// provisioned count only if no claim is bound to an existing volume.
    pub(crate) fn usage_on(&self, node: &Node) -> Vec<ClassUsage> {
        let mut existing: BTreeMap<&str, ClassUsage> = BTreeMap::new();
        let mut provisioned: BTreeMap<&str, ClassUsage> = BTreeMap::new();

        for (delayed, choice) in self.waiting.iter().zip(self.on(node).unwrap_or_default()) {
            let class = fit::class(delayed.claim.as_value()).unwrap_or_default();
            let usage = match choice {
                Choice::Bind { volume: name, .. } => {
                    let volume = delayed.candidates.iter().find(|volume| volume.name() == name);
                    let usage = existing.entry(class).or_default();
                    usage.capacity = usage.capacity.saturating_add(volume.map_or(0, |volume| volume.capacity_bytes()));
                    usage
                }
                Choice::Provision { .. } => {
                    let free = delayed.drivers.free_bytes(&delayed.class.provisioner, delayed.claim, node);
                    let Some(free) = free else { continue };
                    // The claims of one class share its free space, so this is not a sum.
                    let usage = provisioned.entry(class).or_default();
                    usage.capacity = free;
                    usage
                }
            };
            usage.requested = usage.requested.saturating_add(requested_bytes(delayed.claim));
        }

        let classes = if existing.is_empty() { provisioned } else { existing };
        classes.into_values().collect()
    }

    /// Returns whether `other` needs one of the pod's ReadWriteOncePod claims.
    pub(crate) fn excludes(&self, other: &Pod) -> bool {
        self.exclusive.iter().map(|claim| claim.metadata()).any(|claim| {
            claim.namespace() == other.namespace && other.claims.iter().any(|(name, _)| name == claim.name())
        })
    }

    /// Returns whether the pod has no claims.
    pub(crate) fn is_empty(&self) -> bool {
        self.bound.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether the bound volumes are in the node's zone.
    pub(crate) fn are_in_zone(&self, node: &Node) -> bool {
        self.bound.iter().flatten().all(|volume| is_in_zone((*volume).as_ref(), node))
    }
}

impl<'a> DelayedClaim<'a> {
    fn of(storage: &'a Storage, key: String, claim: &'a PersistentVolumeClaim, class: &'a Class) -> Self {
        let assumed = storage.assumed_volume(&key);
        let candidates = match assumed {
            Some(volume) => vec![volume],
            None => storage.candidates(claim).collect(),
        };

        let node = storage.node_of(&key, claim);
        Self { key, claim, class, candidates, is_assumed: assumed.is_some(), node, drivers: &storage.drivers }
    }

    /// Chooses a volume on the node. `taken` has the volumes chosen for the pod's other claims.
    fn on(&self, node: &Node, taken: &mut BTreeSet<&'a str>) -> Result<Choice, VolumeConflict> {
        if let Some(selected) = self.node {
            if selected != node.name {
                return Err(VolumeConflict::NoneAvailable);
            }
            return Ok(Choice::Provision { claim: self.key.clone() });
        }

        let is_available = |volume: &&Volume| !taken.contains(volume.name()) && volume.is_reached_by(node);
        let available = self.candidates.iter().copied().filter(is_available);
        if let Some(volume) = fit::best(self.claim.as_value(), available).map_err(|_| VolumeConflict::NoneAvailable)? {
            taken.insert(volume.name());
            return Ok(Choice::Bind { claim: self.key.clone(), volume: volume.name().to_owned() });
        }

        if self.is_assumed || !self.class.provisions_for(node) {
            return Err(VolumeConflict::NoneAvailable);
        }
        if !self.drivers.has_capacity(&self.class.provisioner, self.claim, node) {
            return Err(VolumeConflict::NoCapacity);
        }
        Ok(Choice::Provision { claim: self.key.clone() })
    }
}

/// Returns the claim with this key, or the reason why the pod cannot use it.
fn resolve_claim<'a>(
    storage: &'a Storage,
    key: &str,
    pod: &Pod,
    ephemeral: bool,
) -> Result<&'a PersistentVolumeClaim, ClaimError> {
    let name = key.rsplit('/').next().unwrap_or_default();
    let claim = match storage.claim(key) {
        Some(claim) => claim,
        None if ephemeral => return Err(ClaimError::NotCreated(name.to_owned())),
        None => return Err(ClaimError::NotFound(name.to_owned())),
    };

    if claim.status().phase() == "Lost" {
        return Err(ClaimError::Lost { claim: name.to_owned(), volume: claim.spec().volume_name().to_owned() });
    }
    if meta::is_being_deleted(claim.as_value()) {
        return Err(ClaimError::BeingDeleted(name.to_owned()));
    }

    let owned =
        || meta::controller_of(claim.as_value()).is_some_and(|owner| OwnerReference::of(owner).uid() == pod.uid);
    if ephemeral && !owned() {
        return Err(ClaimError::NotOwned { claim: key.to_owned(), pod: pod.key() });
    }
    Ok(claim)
}
