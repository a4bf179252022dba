//! Pod quality of service (QoS) classes.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>.

use std::collections::BTreeMap;

use api_json::Value;

use super::super::read::{entries, items};
use crate::quantity::Quantity;

/// The resources that determine the class.
const COUNTED: [&str; 2] = ["cpu", "memory"];

type Amounts<'a> = BTreeMap<&'a str, Quantity>;

/// Returns the pod's class: `Guaranteed`, `Burstable` or `BestEffort`.
#[must_use]
pub fn class(pod: &Value) -> &'static str {
    let pod_level = pod.pointer("/spec/resources");
    let parts = ["/spec/containers", "/spec/initContainers"].iter().flat_map(|list| items(pod, list));
    // Pod-level resources, if there are any, decide alone.
    let parts: Vec<&Value> = match pod_level {
        Some(pod_level) => vec![pod_level],
        None => parts.filter_map(|container| container.get("resources").or(Some(&Value::Null))).collect(),
    };

    let mut requests = Amounts::new();
    let mut limits = Amounts::new();
    let mut guaranteed = true;
    for part in parts {
        add(&mut requests, part, "/requests");
        guaranteed &= add(&mut limits, part, "/limits") == COUNTED.len();
    }

    if requests.is_empty() && limits.is_empty() {
        "BestEffort"
    } else if guaranteed && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Adds the non-zero CPU and memory amounts of `part` to `sum`, and returns how many there were.
fn add<'a>(sum: &mut Amounts<'a>, part: &'a Value, which: &str) -> usize {
    let mut count = 0;
    for (name, amount) in entries(part, which).filter(|(name, _)| COUNTED.contains(name)) {
        let Some(amount) = Quantity::from_json(amount).ok().filter(|amount| !amount.is_zero()) else { continue };
        count += 1;
        let total = sum.get(name).map_or_else(|| amount.clone(), |known| known.plus(&amount));
        sum.insert(name, total);
    }
    count
}
