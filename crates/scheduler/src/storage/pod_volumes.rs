//! A pod's PVCs, resolved once per scheduling attempt.
//! Spec: VolumeBinding in <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use std::collections::BTreeSet;

use api::kinds::persistent_volume::fit;
use api::meta;
use api::quantity::Quantity;
use api_json::Value;
use api_views::{OwnerReference, PersistentVolumeClaim};

use super::drivers::is_in_zone;
use super::{Choice, Class, Drivers, Storage, Volume, bound, is_single_pod};
use crate::node::Node;
use crate::pod::Pod;
use crate::snapshot::ClusterSnapshot;

/// The reason when the node cannot access a bound volume.
const CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";

/// The reason when a claim has no volume on the node and none can be provisioned.
const NONE_FREE: &str = "node(s) didn't find available persistent volumes to bind";

/// The reason when the driver reports too little capacity.
const NO_CAPACITY: &str = "node(s) did not have enough free storage";

/// The reason when a claim's volume does not exist.
const GONE: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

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
    pub(crate) fn of(pod: &Pod, snapshot: &'a ClusterSnapshot) -> Result<Self, String> {
        let (storage, mut volumes) = (&snapshot.storage, Self::default());
        let mut immediate = false;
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
                immediate = true;
            }
        }
        if let Some(held) = volumes.bound.iter().flatten().find(|volume| volume.is_held()) {
            return Err(format!("persistentvolume {:?} is being moved or restored", held.name()));
        }
        volumes.waiting.sort_by_key(|one| one.claim.spec().resources().requests().get("storage").map(size));
        if immediate { Err("pod has unbound immediate PersistentVolumeClaims".to_owned()) } else { Ok(volumes) }
    }

    /// Returns the choices needed to run the pod on a node.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if the node is not feasible.
    pub(crate) fn on(&self, node: &Node) -> Result<Vec<Choice>, &'static str> {
        for volume in &self.bound {
            if !volume.ok_or(GONE)?.is_reached_by(node) {
                return Err(CONFLICT);
            }
        }
        let mut taken = BTreeSet::new();
        self.waiting.iter().map(|one| one.on(node, &mut taken)).collect()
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
        let candidates = assumed.map_or_else(|| storage.candidates(claim).collect(), |volume| vec![volume]);
        let node = storage.node_of(&key, claim);
        Self { key, claim, class, candidates, is_assumed: assumed.is_some(), node, drivers: &storage.drivers }
    }

    fn on(&self, node: &Node, taken: &mut BTreeSet<&'a str>) -> Result<Choice, &'static str> {
        let provision = || Choice::Provision { claim: self.key.clone() };
        if let Some(chosen) = self.node {
            return (chosen == node.name).then(provision).ok_or(NONE_FREE);
        }
        let free = self.candidates.iter().copied().filter(|one| !taken.contains(one.name()) && one.is_reached_by(node));
        match fit::best(self.claim, free).map_err(|_| NONE_FREE)? {
            Some(volume) => {
                taken.insert(volume.name());
                Ok(Choice::Bind { claim: self.key.clone(), volume: volume.name().to_owned() })
            }
            None if self.is_assumed || !self.class.provisions_for(node) => Err(NONE_FREE),
            None => self.has_capacity(node).then(provision).ok_or(NO_CAPACITY),
        }
    }
}

impl DelayedClaim<'_> {
    fn has_capacity(&self, node: &Node) -> bool {
        let class = fit::class(self.claim).unwrap_or_default();
        self.drivers.has_capacity(&self.class.provisioner, class, self.claim, node)
    }
}

fn resolve_claim<'a>(
    storage: &'a Storage,
    key: &str,
    pod: &Pod,
    ephemeral: bool,
) -> Result<&'a PersistentVolumeClaim, String> {
    let name = key.rsplit('/').next().unwrap_or_default();
    let claim = storage.claim(key).ok_or_else(|| match ephemeral {
        true => format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"),
        false => format!("persistentvolumeclaim {name:?} not found"),
    })?;
    if claim.status().phase() == "Lost" {
        let volume = claim.spec().volume_name();
        return Err(format!("persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"));
    }
    if meta::is_being_deleted(claim) {
        return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
    }
    let owned = || meta::controller_of(claim).is_some_and(|owner| OwnerReference::of(owner).uid() == pod.uid);
    if ephemeral && !owned() {
        return Err(format!("PVC {key:?} was not created for pod {:?} (pod is not owner)", pod.key()));
    }
    Ok(claim)
}

fn size(amount: &Value) -> i64 {
    Quantity::from_json(amount).map_or(0, |amount| amount.value())
}
