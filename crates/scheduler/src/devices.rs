//! Dynamic resource allocation (DRA): the published devices, their allocations, and the allocations assumed for pods
//! about to be bound.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.
//!
//! The state is updated incrementally, like the snapshot that holds it. `pod_claims` finds a pod's claims, `search`
//! finds devices on a node, and `result` builds the allocation.

use std::collections::HashMap;

use api_json::Value;
use api_views::DeviceTaintRule;
use serde::Deserialize;

mod capacity;
mod claim;
mod error;
mod extended;
mod pod_claims;
mod pool;
mod result;
mod search;
mod selector;
mod slice;
mod taint_rules;

use capacity::Consumed;
use claim::{Allocation, Claim};
pub use error::BindingFailure;
pub(crate) use extended::ExtendedRequest;
pub use extended::GeneratedClaim;
pub(crate) use pod_claims::PodClaims;
use pool::Pools;
use slice::Slice;
use taint_rules::TaintRules;

use crate::delta::Delta;

/// The scheduler's cache of ResourceSlices, DeviceClasses, DeviceTaintRules, ResourceClaims and allocations.
#[derive(Clone, Debug, Default)]
pub struct Devices {
    /// Keyed by namespace and name.
    claims: HashMap<String, Claim>,
    classes: HashMap<String, Class>,
    pools: Pools,
    taint_rules: TaintRules,
    taken: AllocatedDevices,
    /// The assumed allocations whose write has not been observed yet, by claim.
    assumed: HashMap<String, Allocation>,
}

/// The reservation and allocation to write to a claim before its pod is bound.
#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    /// The claim's namespace and name.
    pub claim: String,
    /// The new `status.allocation`, or `None` if the claim is already allocated.
    pub allocation: Option<Value>,
    /// The claim to create first, if it is generated for extended resources.
    pub made: Option<GeneratedClaim>,
}

/// A DeviceClass.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Class {
    metadata: ClassMetadata,
    spec: ClassSpec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClassMetadata {
    creation_timestamp: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClassSpec {
    selectors: Vec<selector::Selector>,
    config: Vec<Value>,
    extended_resource_name: String,
}

/// The usage of allocated devices, by [`slice::Device::id`].
#[derive(Clone, Debug, Default)]
struct AllocatedDevices(HashMap<String, DeviceUsage>);

/// How claims use one device.
#[derive(Clone, Debug, Default)]
struct DeviceUsage {
    /// The number of exclusive allocations. More than one occurs only if another client wrote them.
    exclusive: usize,
    /// The number of shared allocations.
    shares: usize,
    consumed: Consumed,
}

impl Devices {
    /// Adds, updates or removes a ResourceSlice.
    pub fn set_slice(&mut self, name: &str, slice: Option<&Value>) {
        self.pools.set(name, slice.and_then(Slice::read));
    }

    /// Adds, updates or removes a DeviceTaintRule.
    pub fn set_taint_rule(&mut self, name: &str, rule: Option<&Value>) {
        self.taint_rules.set(name, rule.map(DeviceTaintRule::of));
    }

    /// Adds, updates or removes a DeviceClass.
    pub fn set_class(&mut self, name: &str, class: Option<&Value>) {
        match class.and_then(|class| Class::deserialize(class).ok()) {
            Some(class) => _ = self.classes.insert(name.to_owned(), class),
            None => _ = self.classes.remove(name),
        }
    }

    /// Adds, updates or removes a ResourceClaim. `key` is its namespace and name.
    pub fn set_claim(&mut self, key: &str, claim: Option<Value>) {
        let claim = claim.and_then(Claim::read);

        // The assumed allocation is now stored, or never will be.
        if claim.as_ref().is_none_or(|claim| claim.allocation.is_some()) {
            self.forget(key);
        }

        if let Some(old) = self.claims.remove(key).and_then(|claim| claim.allocation) {
            self.taken.count(&old, Delta::Remove);
        }

        let Some(claim) = claim else { return };
        if let Some(new) = &claim.allocation {
            self.taken.count(new, Delta::Add);
        }
        self.claims.insert(key.to_owned(), claim);
    }

    /// Returns a stored claim by namespace and name.
    #[must_use]
    pub fn claim(&self, key: &str) -> Option<&Value> {
        self.claims.get(key).map(|claim| claim.object.as_ref())
    }

    /// Treats the grant's devices as allocated until the claim update is observed or [`Devices::forget`] is called.
    pub fn assume(&mut self, grant: &Grant) {
        let Some(allocation) = &grant.allocation else { return };
        let Ok(allocation) = Allocation::deserialize(allocation) else { return };

        self.forget(&grant.claim);
        self.taken.count(&allocation, Delta::Add);
        self.assumed.insert(grant.claim.clone(), allocation);
    }

    /// Drops a claim's assumed allocation.
    pub fn forget(&mut self, claim: &str) {
        if let Some(allocation) = self.assumed.remove(claim) {
            self.taken.count(&allocation, Delta::Remove);
        }
    }

    /// Returns whether the claim is reserved for the pod and its binding conditions are met.
    ///
    /// # Errors
    /// Fails if a driver reports a binding failure.
    pub fn is_ready(&self, claim: &str, pod: &str) -> Result<bool, BindingFailure> {
        let Some(claim) = self.claims.get(claim).filter(|claim| claim.is_reserved_for(pod)) else { return Ok(false) };
        claim.is_bound()
    }
}

impl AllocatedDevices {
    /// Adds an allocation's devices to the usage counts, or removes them.
    fn count(&mut self, allocation: &Allocation, delta: Delta) {
        // Admin access does not consume the device.
        for device in allocation.devices.results.iter().filter(|device| !device.admin_access) {
            let id = device.id();
            let usage = self.0.entry(id.clone()).or_default();
            if device.share_id.is_some() {
                usage.shares = delta.apply(usage.shares);
            } else {
                usage.exclusive = delta.apply(usage.exclusive);
            }
            capacity::update(&mut usage.consumed, &device.consumed(), delta);

            if usage.exclusive + usage.shares == 0 {
                self.0.remove(&id);
            }
        }
    }

    fn get(&self, device: &str) -> Option<&DeviceUsage> {
        self.0.get(device)
    }
}

#[cfg(test)]
mod tests;
