//! Checks an eviction against a PodDisruptionBudget. The disruption controller computes the allowed disruptions, and
//! this module only spends them.
//!
//! See <https://kubernetes.io/docs/tasks/run-application/configure-pdb/>.

use std::sync::Arc;

use api::kinds::pod_disruption_budget::{POD_DISRUPTION_BUDGET as KIND, SYNC_FAILED, condition, selects, set_allowed};
use api::kinds::read::text;
use api::kinds::workload::count;
use api::status::{Cause, GroupResource, Status};
use api::{condition, meta};
use api_json::Value;
use jiff::Timestamp;
use store::{Op, Record, View};

use crate::object;
use crate::status::ApiError;

/// Maximum number of evictions that the controller has not yet observed. More than this means that it is not keeping
/// up.
const MAX_DISRUPTED_PODS: usize = 2000;

/// The `Retry-After` value for a budget whose status is outdated.
const RETRY_SECONDS: u32 = 10;

const VIOLATION: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

const NEGATIVE: &str = "pdb disruptions allowed is negative";

/// The budget that selects a pod.
pub(super) struct Budget {
    /// The stored record.
    pub(super) record: Arc<Record>,
    value: Value,
}

/// What an eviction costs the budget.
pub(super) enum Verdict {
    /// Nothing, because the pod is not counted.
    Free,
    /// One disruption. Holds the updated budget.
    Consumes(Value),
}

impl Budget {
    /// Returns the budget that selects a pod, if any.
    ///
    /// # Errors
    /// 500 if several do.
    pub(super) fn of(view: &View, pod: &Value) -> Result<Option<Self>, ApiError> {
        let prefix = object::prefix(&KIND, meta::namespace(pod));
        let all =
            view.range(&prefix, None).map(|record| Self { record: Arc::clone(record), value: object::decode(record) });
        let mut fitting = all.filter(|budget| selects(&budget.value, pod));
        match (fitting.next(), fitting.next()) {
            (Some(_), Some(_)) => Err(multiple_budgets_error()),
            (only, _) => Ok(only),
        }
    }

    pub(super) fn name(&self) -> &str {
        meta::name(&self.value)
    }

    /// Decides whether a running pod may be evicted.
    ///
    /// # Errors
    /// 429 if the budget does not allow it now, 403 if the budget's status is invalid.
    pub(super) fn verdict(&self, pod: &Value, now: Timestamp) -> Result<Verdict, ApiError> {
        if !condition::holds(pod, "Ready") && self.spares_unready() {
            return Ok(Verdict::Free);
        }
        self.check()?;

        let mut changed = self.value.clone();
        changed["status"]["disruptionsAllowed"] = (self.count("disruptionsAllowed") - 1).into();
        if self.count("disruptionsAllowed") == 1 {
            set_allowed(&mut changed, now);
        }
        changed["status"]["disruptedPods"][meta::name(pod)] = meta::time(now).into();
        Ok(Verdict::Consumes(changed))
    }

    fn count(&self, field: &str) -> i64 {
        count(&self.value, &format!("/status/{field}"))
    }

    /// Returns whether an unready pod can be evicted without being counted.
    fn spares_unready(&self) -> bool {
        let current = self.count("currentHealthy");
        let desired = self.count("desiredHealthy");
        let always = text(&self.value, "/spec/unhealthyPodEvictionPolicy") == "AlwaysAllow";
        always || (current >= desired && desired > 0)
    }

    /// Fails unless the budget's status is current and allows another disruption.
    fn check(&self) -> Result<(), ApiError> {
        if self.count("observedGeneration") < meta::generation(&self.value) {
            return Err(busy(self.name()));
        }

        let disrupted = self.value.pointer("/status/disruptedPods").and_then(Value::as_object);
        match self.count("disruptionsAllowed") {
            ..0 => Err(self.forbidden(NEGATIVE, NEGATIVE)),
            _ if disrupted.is_some_and(|pods| pods.len() > MAX_DISRUPTED_PODS) => Err(self.forbidden(
                "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
                "too many pending evictions not confirmed by PDB controller",
            )),
            0 => Err(violation(0, self.denial_message())),
            _ => Ok(()),
        }
    }

    fn denial_message(&self) -> String {
        let name = self.name();
        let current = self.count("currentHealthy");
        let desired = self.count("desiredHealthy");

        let has_message =
            |condition: &&Value| text(condition, "/status") == "False" && !text(condition, "/message").is_empty();
        let cause =
            condition(&self.value).filter(has_message).map(|entry| (text(entry, "/reason"), text(entry, "/message")));
        match cause {
            Some((SYNC_FAILED, why)) => format!(
                "The disruption budget {name} does not allow evicting pods currently because it failed sync: {why}"
            ),
            _ if current <= desired => {
                format!("The disruption budget {name} needs {desired} healthy pods and has {current} currently")
            }
            Some((reason, why)) => {
                format!("The disruption budget {name} does not allow evicting pods currently ({reason}): {why}")
            }
            None => format!("The disruption budget {name} does not allow evicting pods currently"),
        }
    }

    fn forbidden(&self, why: &str, cause: &str) -> ApiError {
        let name = self.name();
        let status = Status::forbidden(GroupResource::new("policy", "poddisruptionbudget"), name, why);
        with_cause(status, format!("The disruption budget {name} does not allow evicting pods currently: {cause}"))
    }
}

/// Returns the operation that stores an updated budget.
pub(super) fn put(record: &Record, changed: &Value) -> Op {
    object::put(&KIND, Arc::clone(&record.key), changed)
}

/// Returns the 429 error for a budget that is outdated or contended.
pub(super) fn busy(name: &str) -> ApiError {
    violation(RETRY_SECONDS, format!("The disruption budget {name} is still being processed by the server."))
}

fn violation(retry_seconds: u32, why: String) -> ApiError {
    with_cause(Status::too_many_requests(VIOLATION, retry_seconds), why)
}

/// Adds the cause by which clients recognize that a budget rejected the eviction.
fn with_cause(mut status: Status, why: String) -> ApiError {
    let cause = Cause { reason: "DisruptionBudget".into(), message: why, field: String::new() };
    status.details.get_or_insert_default().causes.push(cause);
    status.into()
}

fn multiple_budgets_error() -> ApiError {
    let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
    Status::failure(500, "", why, None).into()
}
