//! Computes a Pod's `status.resources` and `status.allocatedResources`. Both include the pod's overhead.

use api::quantity::Quantity;
use api_json::{Value, json};
use api_views::PodStatus;

use crate::pod::run::PlanRun;
use crate::resize::{RESIZABLE, with_allocation};
use crate::resources::total::{self, Amounts};

/// Adds the allocated requests, and the requests and limits that have been applied to the pod cgroup.
pub(super) fn render(run: &PlanRun<'_>, status: &mut PodStatus) {
    let pod = run.input.pod;
    status.set_allocated_resources(resource_list(total::requests(pod)));

    // During a resize, the cgroup still has the previous allocation.
    let actuated = run.history.actuated.as_ref().map(|actuated| with_allocation(pod, actuated));
    let pod = actuated.as_ref().unwrap_or(pod);

    let of_cgroup = |mut amounts: Amounts| {
        amounts.retain(|name, _| RESIZABLE.contains(&name.as_str()) || name.starts_with("hugepages-"));
        resource_list(amounts)
    };
    let resources = json!({ "requests": of_cgroup(total::requests(pod)), "limits": of_cgroup(total::limits(pod)) });
    status.set_resources(resources);
}

/// Returns the amounts as the API server stores them, or null if there are none.
fn resource_list(amounts: Amounts) -> Value {
    // Parsing can change the notation of a sum: `1001000` from binary amounts is stored as `1001k`.
    let stored = |amount: Quantity| {
        let parsed: Quantity = amount.to_string().parse().unwrap_or(amount);
        Value::from(parsed.rounded_to_milli().to_string())
    };

    if amounts.is_empty() {
        Value::Null
    } else {
        amounts.into_iter().map(|(name, amount)| (name, stored(amount))).collect()
    }
}
