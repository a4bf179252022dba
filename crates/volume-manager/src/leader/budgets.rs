//! Checks that PodDisruptionBudgets allow all pods of a move to stop.
//!
//! No replacement can start before the last pod has stopped. Evicting only some of them would keep those down, and the
//! budget would never allow the rest.

use std::collections::BTreeMap;

use api::kinds::pod_disruption_budget::{POD_DISRUPTION_BUDGET, selects};
use api::kinds::workload::count;
use api::{condition, meta};
use api_json::Value;
use apiserver::object;

use crate::inventory::{Inventory, list};

/// A budget that would stop a move halfway.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its {pods} pods must stop together, but PodDisruptionBudget {name} allows {allowed} to stop; relax the budget, or \
     scale the workload down"
)]
pub(super) struct TightBudget {
    name: String,
    pods: i64,
    allowed: i64,
}

/// Checks the pods of volumes that move together.
pub(super) fn check<'a>(
    inventory: &Inventory<'_>,
    volumes: impl Iterator<Item = &'a String>,
) -> Result<(), TightBudget> {
    // A pod with several volumes counts once.
    let mut by_uid = BTreeMap::new();
    for pod in volumes.flat_map(|volume| inventory.pods(volume)) {
        by_uid.insert(pod.metadata().uid().to_owned(), pod.as_value().clone());
    }

    let pods: Vec<Value> = by_uid.into_values().collect();
    let Some(first) = pods.first() else { return Ok(()) };

    let prefix = object::prefix(&POD_DISRUPTION_BUDGET, meta::namespace(first));
    list(&inventory.view, &prefix).try_for_each(|budget| check_budget(&budget, &pods))
}

fn check_budget(budget: &Value, pods: &[Value]) -> Result<(), TightBudget> {
    let is_counted =
        |pod: &&Value| selects(budget, pod) && condition::holds(pod, "Ready") && !meta::is_being_deleted(pod);
    let needed = i64::try_from(pods.iter().filter(is_counted).count()).unwrap_or(i64::MAX);
    let allowed = count(budget, "/status/disruptionsAllowed");

    // A single pod keeps running until its budget allows the eviction, so its copy can start.
    if needed > 1 && needed > allowed {
        return Err(TightBudget { name: meta::name(budget).to_owned(), pods: needed, allowed });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn budget_must_allow_all_ready_pods_that_it_selects() {
        let pod = |app: &str, ready: &str| {
            json!({
                "metadata": { "labels": { "app": app } },
                "status": { "conditions": [{ "type": "Ready", "status": ready }] },
            })
        };

        for (case, second, allowed, may_start) in [
            ("only one may stop", pod("web", "True"), 1, false),
            ("both may stop", pod("web", "True"), 2, true),
            ("one is not ready", pod("web", "False"), 1, true),
            ("only one is selected", pod("other", "True"), 0, true),
        ] {
            let budget = json!({
                "spec": { "selector": { "matchLabels": { "app": "web" } } },
                "status": { "disruptionsAllowed": allowed },
            });
            assert_eq!(check_budget(&budget, &[pod("web", "True"), second]).is_ok(), may_start, "{case}");
        }
    }
}
