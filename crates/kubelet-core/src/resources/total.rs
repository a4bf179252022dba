//! Sums the requests or limits of a pod's containers.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers>.

use std::collections::BTreeMap;

use api::quantity::Quantity;
use api_json::Value;

use super::{positive, quantity};
use crate::model::{Pod, Resources as ResourceRequirements};

/// Amounts by resource.
pub(crate) type Amounts = BTreeMap<String, Quantity>;

/// Returns a pod's effective requests or limits, as selected by `of`, without overhead. Pod-level resources override
/// the containers' total.
pub(crate) fn total(pod: &Pod, of: fn(&ResourceRequirements) -> &BTreeMap<String, Value>) -> Amounts {
    let mut all = of_containers(pod, of);
    all.extend(pod.spec.resources.iter().flat_map(|whole| amounts(of(whole))));
    all
}

/// Returns the largest sum of requests or limits over containers that run at the same time.
pub(super) fn of_containers(pod: &Pod, of: fn(&ResourceRequirements) -> &BTreeMap<String, Value>) -> Amounts {
    let (mut running, mut sidecars, mut peak) = (Amounts::new(), Amounts::new(), Amounts::new());
    for one in &pod.spec.containers {
        add(&mut running, of(&one.resources));
    }
    for one in &pod.spec.init_containers {
        if one.is_sidecar() {
            add(&mut running, of(&one.resources));
            add(&mut sidecars, of(&one.resources));
            raise(&mut peak, &sidecars);
        } else {
            // An init container runs alongside the sidecars that started before it.
            let mut beside = sidecars.clone();
            add(&mut beside, of(&one.resources));
            raise(&mut peak, &beside);
        }
    }
    raise(&mut peak, &running);
    peak
}

/// Returns a pod's requests including overhead.
pub(crate) fn requests(pod: &Pod) -> Amounts {
    let mut all = total(pod, |one| &one.requests);
    add(&mut all, &pod.spec.overhead);
    all
}

/// Returns the limits of the pod cgroup including overhead. CPU and memory are limited only if the pod or every
/// container has a limit.
pub(crate) fn limits(pod: &Pod) -> Amounts {
    let has_limit = |resources: &ResourceRequirements, name: &str| positive(&resources.limits, name).is_some();
    let is_limited = |name: &str| {
        pod.spec.resources.as_ref().is_some_and(|whole| has_limit(whole, name))
            || pod.spec.init_containers.iter().chain(&pod.spec.containers).all(|one| has_limit(&one.resources, name))
    };
    let mut all = total(pod, |one| &one.limits);
    all.retain(|name, _| !matches!(name.as_str(), "cpu" | "memory") || is_limited(name));
    for (name, overhead) in amounts(&pod.spec.overhead) {
        all.entry(name).and_modify(|limit| *limit = limit.plus(&overhead));
    }
    all
}

/// Adds a list to a sum.
pub(crate) fn add(sum: &mut Amounts, list: &BTreeMap<String, Value>) {
    for (name, amount) in amounts(list) {
        let sum = sum.entry(name).or_insert_with(|| amount.minus(&amount));
        *sum = sum.plus(&amount);
    }
}

fn amounts(list: &BTreeMap<String, Value>) -> impl Iterator<Item = (String, Quantity)> {
    list.keys().filter_map(|name| Some((name.clone(), quantity(list, name)?)))
}

fn raise(peak: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        if peak.get(name).is_none_or(|old| old.nanos() < amount.nanos()) {
            peak.insert(name.clone(), amount.clone());
        }
    }
}
