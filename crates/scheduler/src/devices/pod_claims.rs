//! A pod's ResourceClaims, resolved once per scheduling attempt.
//! Spec: DynamicResources in <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use std::cell::{Cell, OnceCell};

use api::meta;

use super::claim::Claim;
use super::error::{AllocationError, ClaimError};
use super::extended::{self, ExtendedClaim, ExtendedRequest, GeneratedClaim};
use super::result::allocation;
use super::search::{Chosen, search};
use super::selector::SelectorEvaluator;
use super::{Devices, Grant};
use crate::node::Node;
use crate::pod::Pod;
use crate::snapshot::ClusterSnapshot;

/// The search steps allowed per scheduling attempt, over all nodes. They take a few tenths of a second.
const STEPS_MAX: u32 = 200_000;

/// The device requirements of one pod.
pub(crate) struct PodClaims<'a> {
    devices: &'a Devices,
    pod: &'a Pod,
    /// The allocated claims, with their keys.
    allocated: Vec<(String, &'a Claim)>,
    unallocated: Vec<(String, &'a Claim)>,
    /// The extended resources that DRA can provide, each with its class.
    extended: Vec<(&'a ExtendedRequest, &'a str)>,
    evaluator: SelectorEvaluator,
    steps: Cell<u32>,
    is_verified: bool,
    /// The first search error that is not a lack of devices or budget, such as a selector that cannot be evaluated.
    error: OnceCell<AllocationError>,
}

impl<'a> PodClaims<'a> {
    /// Resolves a pod's claims.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if no node can be feasible.
    pub(crate) fn of(pod: &'a Pod, snapshot: &'a ClusterSnapshot) -> Result<Self, ClaimError> {
        let devices = &snapshot.devices;
        let mut pod_claims = Self {
            devices,
            pod,
            allocated: Vec::new(),
            unallocated: Vec::new(),
            extended: Vec::new(),
            evaluator: SelectorEvaluator::new(),
            is_verified: false,
            error: OnceCell::new(),
            steps: Cell::new(STEPS_MAX),
        };

        for request in &pod.extended {
            if let Some(class) = devices.class_of(&request.resource) {
                pod_claims.extended.push((request, class));
            }
        }

        for reference in &pod.device_claims {
            let name = reference.claim.as_ref().ok_or_else(|| ClaimError::NotCreated { pod: pod.key() })?;
            let key = format!("{}/{name}", pod.namespace);
            let claim = devices.resolve_claim(&key, name, pod, reference.is_generated)?;

            if claim.allocation.is_some() {
                pod_claims.allocated.push((key, claim));
            } else if devices.assumed.contains_key(&key) {
                // Another pod that shares the claim has allocated it, and that write has not been observed yet.
                return Err(ClaimError::BeingAllocated(key));
            } else {
                pod_claims.check_classes(claim)?;
                pod_claims.unallocated.push((key, claim));
            }
        }
        Ok(pod_claims)
    }

    fn check_classes(&self, claim: &Claim) -> Result<(), ClaimError> {
        for subrequest in claim.requests.iter().flat_map(|request| &request.subrequests) {
            if !self.devices.classes.contains_key(&subrequest.class) {
                return Err(ClaimError::UnknownClass {
                    request: subrequest.name.clone(),
                    class: subrequest.class.clone(),
                });
            }
        }
        Ok(())
    }

    /// Skips the device search, for a node that is known to have the devices.
    pub(crate) fn verified(self) -> Self {
        Self { is_verified: true, ..self }
    }

    /// Like [`Self::on`], for the selected node. Resets the budgets, so the earlier result is found again whatever
    /// other nodes used.
    pub(crate) fn on_chosen(&self, node: &Node) -> Vec<Grant> {
        self.steps.set(STEPS_MAX);
        self.evaluator.refill();
        self.on(node).unwrap_or_default()
    }

    /// Returns the claim updates needed to run the pod on a node.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if the node is not feasible.
    pub(crate) fn on(&self, node: &Node) -> Result<Vec<Grant>, AllocationError> {
        if self.stale_on(node).is_some() {
            return Err(AllocationError::Unavailable);
        }

        let mut grants: Vec<Grant> =
            self.allocated.iter().map(|(key, _)| Grant { claim: key.clone(), allocation: None, made: None }).collect();

        let extended = extended::claim(self.pod, &self.extended, node);
        let unallocated = self.unallocated.iter().map(|(_, claim)| *claim);
        let claims: Vec<&Claim> = unallocated.chain(extended.as_ref().map(|extended| &extended.claim)).collect();
        if claims.is_empty() {
            return Ok(grants);
        }

        let chosen = self.search(&claims, node)?;
        let allocation_of = |index: usize| {
            let devices: Vec<_> = chosen.iter().filter(|device| device.claim == index).collect();
            allocation(claims[index], &devices, &self.devices.classes, node)
        };

        for (index, (key, _)) in self.unallocated.iter().enumerate() {
            grants.push(Grant { claim: key.clone(), allocation: Some(allocation_of(index)), made: None });
        }
        if let Some(ExtendedClaim { key, claim, status }) = &extended {
            grants.push(Grant {
                claim: key.clone(),
                allocation: Some(allocation_of(claims.len() - 1)),
                made: Some(GeneratedClaim { claim: claim.object.clone(), status: status.clone() }),
            });
        }
        Ok(grants)
    }

    /// Searches a node with the remaining budget, and records an error that concerns all nodes.
    fn search<'b>(&'b self, claims: &[&'b Claim], node: &'b Node) -> Result<Vec<Chosen<'b>>, AllocationError> {
        if self.steps.get() == 0 {
            return Err(AllocationError::OutOfSteps);
        }

        search(self.devices, &self.evaluator, claims, node, &self.steps).inspect_err(|error| {
            if error.aborts_attempt() {
                self.error.get_or_init(|| error.clone());
            }
        })
    }

    /// Returns an error on any node searched so far that makes the pod unschedulable on all nodes.
    pub(crate) fn error(&self) -> Option<&AllocationError> {
        self.error.get()
    }

    /// Returns whether DRA provides the resource on a node that has no device plugin for it.
    pub(crate) fn provide(&self, resource: &str, node: &Node) -> bool {
        let has_class = self.extended.iter().any(|(request, _)| request.resource == resource);
        has_class && !extended::has_plugin(node, resource)
    }

    /// Returns whether no device search is needed.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_verified || (self.allocated.is_empty() && self.unallocated.is_empty() && self.extended.is_empty())
    }

    /// Returns an allocated claim whose devices are unusable on the node.
    fn stale_on(&self, node: &Node) -> Option<&(String, &'a Claim)> {
        let is_usable = |claim: &Claim| {
            claim.allocation.as_ref().is_some_and(|allocation| allocation.reaches(node)) && claim.is_bound().is_ok()
        };
        self.allocated.iter().find(|(_, claim)| !is_usable(claim))
    }

    /// Returns a claim to deallocate: its devices are unusable on the node, and no other pod has reserved it.
    pub(crate) fn to_free(&self, node: &Node) -> Option<&str> {
        let (key, _) = self.stale_on(node).filter(|(_, claim)| claim.is_free_for(&self.pod.uid))?;
        Some(key)
    }
}

impl Devices {
    /// Returns the claim with this key, or the reason why the pod cannot use it.
    fn resolve_claim<'a>(
        &'a self,
        key: &str,
        name: &str,
        pod: &Pod,
        is_generated: bool,
    ) -> Result<&'a Claim, ClaimError> {
        let claim = self.claims.get(key).ok_or_else(|| ClaimError::NotFound(name.to_owned()))?;

        if meta::is_being_deleted(&claim.object) {
            return Err(ClaimError::BeingDeleted(name.to_owned()));
        }
        if is_generated && !claim.is_owned_by(&pod.uid) {
            return Err(ClaimError::NotOwned { claim: key.to_owned(), pod: pod.key() });
        }
        if claim.allocation.is_some() && !claim.admits(&pod.uid) {
            return Err(ClaimError::InUse);
        }
        Ok(claim)
    }
}
