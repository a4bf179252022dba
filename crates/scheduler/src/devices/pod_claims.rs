//! A pod's ResourceClaims, resolved once per scheduling attempt.
//! Spec: DynamicResources in <https://kubernetes.io/docs/reference/scheduling/config/#scheduling-plugins>.

use std::cell::{Cell, OnceCell};

use api::meta;

use super::claim::Claim;
use super::extended::{self, ExtendedRequest, GeneratedClaim};
use super::result::allocation;
use super::search::{self, search};
use super::selector::{OVER_BUDGET, SelectorEvaluator};
use super::{Devices, Grant};
use crate::node::Node;
use crate::pod::Pod;
use crate::snapshot::ClusterSnapshot;

/// The search steps allowed per scheduling attempt, over all nodes. They take a few tenths of a second.
const STEPS_MAX: u32 = 200_000;

/// The reason when a claim's devices are inaccessible from a node or have failed to bind.
const UNAVAILABLE: &str = "resourceclaim not available on the node";

/// The device requirements of one pod.
pub(crate) struct PodClaims<'a> {
    devices: &'a Devices,
    pod: &'a Pod,
    /// The allocated claims, with their keys.
    allocated: Vec<(String, &'a Claim)>,
    unallocated: Vec<(String, &'a Claim)>,
    /// The extended resources that DRA can provide, each with its class.
    extended: Vec<(&'a ExtendedRequest, &'a str)>,
    rules: SelectorEvaluator,
    steps: Cell<u32>,
    is_verified: bool,
    /// The first search error that is not a lack of devices or budget, such as a selector that cannot be evaluated.
    error: OnceCell<String>,
}

impl<'a> PodClaims<'a> {
    /// Resolves a pod's claims.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if no node can be feasible.
    pub(crate) fn of(pod: &'a Pod, snapshot: &'a ClusterSnapshot) -> Result<Self, String> {
        let devices = &snapshot.devices;
        let mut pod_claims = Self {
            devices,
            pod,
            allocated: Vec::new(),
            unallocated: Vec::new(),
            extended: Vec::new(),
            rules: SelectorEvaluator::new(),
            is_verified: false,
            error: OnceCell::new(),
            steps: Cell::new(STEPS_MAX),
        };
        for one in &pod.extended {
            if let Some(name) = devices.class_of(&one.resource) {
                pod_claims.extended.push((one, name));
            }
        }
        for one in &pod.device_claims {
            let name =
                one.claim.as_ref().ok_or_else(|| format!("pod {:?}: ResourceClaim not created yet", pod.key()))?;
            let key = format!("{}/{name}", pod.namespace);
            let claim = devices.resolve_claim(&key, name, pod, one.is_generated)?;
            if claim.allocation.is_some() {
                pod_claims.allocated.push((key, claim));
            } else if devices.assumed.contains_key(&key) {
                return Err(format!("resource claim {key} is in the process of being allocated"));
            } else {
                pod_claims.check_classes(claim)?;
                pod_claims.unallocated.push((key, claim));
            }
        }
        Ok(pod_claims)
    }

    fn check_classes(&self, claim: &Claim) -> Result<(), String> {
        let mut subrequests = claim.requests.iter().flat_map(|request| &request.subrequests);
        let missing = subrequests.find(|subrequest| !self.devices.classes.contains_key(&subrequest.class));
        missing.map_or(Ok(()), |subrequest| {
            Err(format!("request {}: device class {} does not exist", subrequest.name, subrequest.class))
        })
    }

    /// Skips the device search, for a node that is known to have the devices.
    pub(crate) fn verified(self) -> Self {
        Self { is_verified: true, ..self }
    }

    /// Like [`Self::on`], for the selected node. Resets the budgets, so the earlier result is found again whatever
    /// other nodes used.
    pub(crate) fn on_chosen(&self, node: &Node) -> Vec<Grant> {
        self.steps.set(STEPS_MAX);
        self.rules.refill();
        self.on(node).unwrap_or_default()
    }

    /// Returns the claim updates needed to run the pod on a node.
    ///
    /// # Errors
    /// Returns the reason, in upstream's wording, if the node is not feasible.
    pub(crate) fn on(&self, node: &Node) -> Result<Vec<Grant>, String> {
        if self.stale_on(node).is_some() {
            return Err(UNAVAILABLE.to_owned());
        }
        let mut grants: Vec<Grant> =
            self.allocated.iter().map(|(key, _)| Grant { claim: key.clone(), allocation: None, made: None }).collect();
        let made = extended::claim(self.pod, &self.extended, node);
        let unallocated = self.unallocated.iter().map(|(key, claim)| (key, *claim));
        let unallocated: Vec<(&String, &Claim)> =
            unallocated.chain(made.as_ref().map(|(key, claim, _)| (key, claim))).collect();
        if unallocated.is_empty() {
            return Ok(grants);
        }
        if self.steps.get() == 0 {
            return Err(search::TOO_LONG.to_owned());
        }
        let claims: Vec<&Claim> = unallocated.iter().map(|(_, claim)| *claim).collect();
        let found = search(self.devices, &self.rules, &claims, node, &self.steps).inspect_err(|why| {
            if ![search::NONE, search::TOO_LONG, OVER_BUDGET].contains(&why.as_str()) {
                self.error.get_or_init(|| why.clone());
            }
        })?;
        grants.extend(unallocated.iter().enumerate().map(|(at, (key, claim))| {
            let own: Vec<_> = found.iter().filter(|one| one.claim == at).collect();
            let allocation = Some(allocation(claim, &own, &self.devices.classes, node));
            let made = made.as_ref().filter(|_| at == self.unallocated.len());
            let made =
                made.map(|(_, claim, status)| GeneratedClaim { claim: claim.object.clone(), status: status.clone() });
            Grant { claim: (*key).clone(), allocation, made }
        }));
        Ok(grants)
    }

    /// Returns an error on any node searched so far that makes the pod unschedulable on all nodes.
    pub(crate) fn error(&self) -> Option<&String> {
        self.error.get()
    }

    /// Returns whether DRA provides the resource on a node that has no device plugin for it.
    pub(crate) fn provide(&self, resource: &str, node: &Node) -> bool {
        let is_known = self.extended.iter().any(|(one, _)| one.resource == resource);
        is_known && !extended::has_plugin(node, resource)
    }

    /// Returns whether no device search is needed.
    pub(crate) fn is_empty(&self) -> bool {
        self.is_verified || (self.allocated.is_empty() && self.unallocated.is_empty() && self.extended.is_empty())
    }

    /// Returns an allocated claim whose devices are unusable on the node.
    fn stale_on(&self, node: &Node) -> Option<&(String, &'a Claim)> {
        let serves = |claim: &Claim| {
            claim.allocation.as_ref().is_some_and(|allocation| allocation.reaches(node)) && claim.is_bound().is_ok()
        };
        self.allocated.iter().find(|(_, claim)| !serves(claim))
    }

    /// Returns a claim to deallocate: its devices are unusable on the node, and no other pod has reserved it.
    pub(crate) fn to_free(&self, node: &Node) -> Option<&str> {
        let (key, _) = self.stale_on(node).filter(|(_, claim)| claim.is_free_for(&self.pod.uid))?;
        Some(key)
    }
}

impl Devices {
    fn resolve_claim<'a>(&'a self, key: &str, name: &str, pod: &Pod, is_made: bool) -> Result<&'a Claim, String> {
        let claim = self.claims.get(key).ok_or_else(|| format!("resourceclaim {name:?} not found"))?;
        if meta::is_being_deleted(&claim.object) {
            return Err(format!("resourceclaim {name:?} is being deleted"));
        }
        if is_made && !claim.is_owned_by(&pod.uid) {
            return Err(format!("ResourceClaim {key} was not created for Pod {} (Pod is not owner)", pod.key()));
        }
        if claim.allocation.is_some() && !claim.admits(&pod.uid) {
            return Err("resourceclaim in use".to_owned());
        }
        Ok(claim)
    }
}
