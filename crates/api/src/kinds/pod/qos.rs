//! Pod quality of service (QoS) classes.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>.

use std::collections::BTreeMap;

use api_json::{Map, Value};
use api_views::{Container, Pod, ResourceRequirements};

use super::amounts::has_pod_level_resources;
use crate::quantity::Quantity;

/// The resources that determine the class.
const COUNTED: [&str; 2] = ["cpu", "memory"];

type Amounts<'a> = BTreeMap<&'a str, Quantity>;

/// Returns the pod's class: `Guaranteed`, `Burstable` or `BestEffort`.
#[must_use]
pub fn class(pod: &Value) -> &'static str {
    let spec = Pod::of(pod).spec();
    // Pod-level requests or limits, if there are any, decide alone.
    let parts: Vec<&ResourceRequirements> = if has_pod_level_resources(spec.as_value()) {
        vec![spec.resources()]
    } else {
        spec.containers().iter().chain(spec.init_containers()).map(Container::resources).collect()
    };

    let mut requests = Amounts::new();
    let mut limits = Amounts::new();
    let mut guaranteed = true;
    for part in parts {
        add(&mut requests, part.requests());
        guaranteed &= add(&mut limits, part.limits()) == COUNTED.len();
    }

    if requests.is_empty() && limits.is_empty() {
        "BestEffort"
    } else if guaranteed && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Adds the non-zero CPU and memory amounts of `list` to `sum`, and returns how many there were.
fn add<'a>(sum: &mut Amounts<'a>, list: &'a Map) -> usize {
    let mut count = 0;
    for (name, amount) in
        list.iter().map(|(name, amount)| (name.as_str(), amount)).filter(|(name, _)| COUNTED.contains(name))
    {
        let Some(amount) = Quantity::from_json(amount).ok().filter(|amount| !amount.is_zero()) else { continue };
        count += 1;
        let total = sum.get(name).map_or_else(|| amount.clone(), |known| known.plus(&amount));
        sum.insert(name, total);
    }
    count
}
