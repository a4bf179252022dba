//! The parsed form of a ResourceClaim: its requests and its allocation.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::meta;
use api_json::Value;
use api_views::{OwnerReference, Toleration};
use serde::Deserialize;

use super::capacity::{Amount, Consumed};
use super::error::BindingFailure;
use super::selector::Selector;
use super::slice::{id, qualified, terms};
use crate::node::{Node, Taint};

/// The maximum number of pods that can reserve a claim.
const PODS_MAX: usize = 256;

/// A ResourceClaim.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) object: Arc<Value>,
    pub(super) requests: Vec<Request>,
    pub(super) constraints: Vec<Constraint>,
    /// The claim's driver configuration.
    pub(super) config: Vec<Value>,
    pub(super) allocation: Option<Allocation>,
    /// Pod UIDs.
    reserved_for: Vec<String>,
    /// The device statuses that drivers report.
    devices: Vec<Status>,
}

/// A request of a claim. The first subrequest that can be satisfied is used.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) subrequests: Vec<SubRequest>,
}

/// An `exactly` request or one `firstAvailable` alternative.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SubRequest {
    /// The name used in the result: `request` or `request/alternative`.
    pub(super) name: String,
    #[serde(rename = "deviceClassName")]
    pub(super) class: String,
    pub(super) selectors: Vec<Selector>,
    allocation_mode: String,
    count: usize,
    pub(super) admin_access: bool,
    /// Kept unparsed, because the result repeats them.
    pub(super) tolerations: Vec<Value>,
    pub(super) capacity: CapacityRequests,
}

/// The requested capacities.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CapacityRequests {
    pub(super) requests: BTreeMap<String, Amount>,
}

/// A constraint that the claim's devices have matching or distinct attributes.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Constraint {
    requests: Vec<String>,
    pub(super) match_attribute: Option<String>,
    pub(super) distinct_attribute: Option<String>,
}

/// `status.allocation`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Allocation {
    pub(super) devices: Devices,
    node_selector: Option<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Devices {
    pub(super) results: Vec<AllocatedDevice>,
}

/// An allocated device.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct AllocatedDevice {
    driver: String,
    pool: String,
    device: String,
    pub(super) admin_access: bool,
    #[serde(rename = "shareID")]
    pub(super) share_id: Option<String>,
    consumed_capacity: BTreeMap<String, Amount>,
    binding_conditions: Vec<String>,
    binding_failure_conditions: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    driver: String,
    pool: String,
    device: String,
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
    reason: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Raw {
    spec: RawSpec,
    status: RawStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawSpec {
    devices: RawDevices,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RawDevices {
    requests: Vec<RawRequest>,
    constraints: Vec<Constraint>,
    config: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawRequest {
    name: String,
    exactly: Option<SubRequest>,
    first_available: Vec<SubRequest>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawStatus {
    allocation: Option<Allocation>,
    reserved_for: Vec<Consumer>,
    devices: Vec<Status>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Consumer {
    uid: String,
}

impl Claim {
    /// Parses a ResourceClaim, or returns `None` if it is malformed.
    pub(super) fn read(object: Value) -> Option<Self> {
        let Raw { spec: RawSpec { devices }, status } = Raw::deserialize(&object).ok()?;
        Some(Self {
            object: object.into(),
            requests: devices.requests.into_iter().map(Request::of).collect(),
            constraints: devices.constraints,
            config: devices.config,
            allocation: status.allocation,
            reserved_for: status.reserved_for.into_iter().map(|consumer| consumer.uid).collect(),
            devices: status.devices,
        })
    }

    pub(super) fn is_reserved_for(&self, pod: &str) -> bool {
        self.reserved_for.iter().any(|uid| uid == pod)
    }

    /// Returns whether no other pod has reserved the claim.
    pub(super) fn is_free_for(&self, pod: &str) -> bool {
        self.reserved_for.iter().all(|uid| uid == pod)
    }

    /// Returns whether the pod has reserved the claim or still can.
    pub(super) fn admits(&self, pod: &str) -> bool {
        self.reserved_for.len() < PODS_MAX || self.is_reserved_for(pod)
    }

    /// Returns whether the pod owns the claim.
    pub(super) fn is_owned_by(&self, pod: &str) -> bool {
        meta::controller_of(&self.object).is_some_and(|owner| OwnerReference::of(owner).uid_opt() == Some(pod))
    }

    /// Returns whether the binding conditions of all allocated devices are met.
    ///
    /// # Errors
    /// Fails if a binding failure condition is set.
    pub(super) fn is_bound(&self) -> Result<bool, BindingFailure> {
        let Some(allocation) = &self.allocation else { return Ok(false) };

        let mut is_bound = true;
        for device in allocation.devices.results.iter().filter(|device| !device.binding_conditions.is_empty()) {
            let status = self.devices.iter().find(|status| status.is_of(device));
            let true_condition = |name: &String| status?.true_condition(name);

            if let Some(failed) = device.binding_failure_conditions.iter().find_map(true_condition) {
                return Err(BindingFailure {
                    claim: meta::name(&self.object).to_owned(),
                    reason: failed.reason.clone(),
                    message: failed.message.clone(),
                });
            }
            is_bound &= device.binding_conditions.iter().all(|name| true_condition(name).is_some());
        }
        Ok(is_bound)
    }
}

impl Request {
    fn of(raw: RawRequest) -> Self {
        let RawRequest { name, exactly, first_available } = raw;
        let named = |subrequest: SubRequest| SubRequest { name: format!("{name}/{}", subrequest.name), ..subrequest };
        let subrequests = match exactly {
            Some(subrequest) => vec![SubRequest { name, ..subrequest }],
            None => first_available.into_iter().map(named).collect(),
        };
        Self { subrequests }
    }
}

impl SubRequest {
    /// Returns the number of devices, or `None` for all matching devices.
    pub(super) fn count(&self) -> Option<usize> {
        (self.allocation_mode != "All").then_some(self.count)
    }

    pub(super) fn tolerates(&self, taint: &Taint) -> bool {
        // A device toleration has the same fields as a pod's.
        Toleration::of_slice(&self.tolerations).iter().any(|toleration| toleration.tolerates(taint.into()))
    }

    /// Returns whether `names` includes this subrequest or its parent request.
    pub(super) fn is_named(&self, names: &[String]) -> bool {
        let request = self.name.split('/').next();
        names.iter().any(|name| *name == self.name || Some(name.as_str()) == request)
    }
}

impl Constraint {
    /// Returns whether the constraint applies to a subrequest.
    pub(super) fn applies_to(&self, subrequest: &SubRequest) -> bool {
        self.requests.is_empty() || subrequest.is_named(&self.requests)
    }
}

impl Allocation {
    /// Returns whether the node can access the allocated devices.
    pub(super) fn reaches(&self, node: &Node) -> bool {
        self.node_selector.as_ref().is_none_or(|selector| terms(selector).iter().any(|term| term.matches(node)))
    }
}

impl AllocatedDevice {
    pub(super) fn id(&self) -> String {
        id(&self.driver, &self.pool, &self.device)
    }

    pub(super) fn consumed(&self) -> Consumed {
        self.consumed_capacity.iter().map(|(name, amount)| (qualified(name, &self.driver), amount.0.clone())).collect()
    }
}

impl Status {
    fn is_of(&self, allocated: &AllocatedDevice) -> bool {
        (&self.driver, &self.pool, &self.device) == (&allocated.driver, &allocated.pool, &allocated.device)
    }

    /// Returns the named condition if it is true.
    fn true_condition(&self, name: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.r#type == name && condition.status == "True")
    }
}
