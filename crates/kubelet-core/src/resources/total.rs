//! Sums the requests or limits of a pod's containers.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers>.

use std::collections::BTreeMap;

use api::quantity::Quantity;
use api_json::Map;
use api_views::{Pod, ResourceRequirements};

use super::{positive, quantity};
use crate::pod_spec::{PodContainers, is_sidecar};

/// Amounts by resource.
pub(crate) type Amounts = BTreeMap<String, Quantity>;

/// Returns a pod's effective requests or limits, as chosen by `select`, without overhead. Pod-level resources override
/// the containers' total.
pub(crate) fn total(pod: &Pod, select: fn(&ResourceRequirements) -> &Map) -> Amounts {
    let mut sum = of_containers(pod, select);
    if let Some(pod_level) = pod.spec().resources_opt() {
        sum.extend(amounts(select(pod_level)));
    }
    sum
}

/// Returns the largest sum of requests or limits over containers that run at the same time.
pub(super) fn of_containers(pod: &Pod, select: fn(&ResourceRequirements) -> &Map) -> Amounts {
    let mut running = Amounts::new();
    for container in pod.spec().containers() {
        add(&mut running, select(container.resources()));
    }

    let mut sidecars = Amounts::new();
    let mut peak = Amounts::new();
    for container in pod.spec().init_containers() {
        if is_sidecar(container) {
            add(&mut running, select(container.resources()));
            add(&mut sidecars, select(container.resources()));
            raise(&mut peak, &sidecars);
        } else {
            // An init container runs alongside the sidecars that started before it.
            let mut concurrent = sidecars.clone();
            add(&mut concurrent, select(container.resources()));
            raise(&mut peak, &concurrent);
        }
    }

    raise(&mut peak, &running);
    peak
}

/// Returns a pod's requests including overhead.
pub(crate) fn requests(pod: &Pod) -> Amounts {
    let mut sum = total(pod, |resources| resources.requests());
    add(&mut sum, pod.spec().overhead());
    sum
}

/// Returns the limits of the pod cgroup including overhead. CPU and memory are limited only if the pod or every
/// container has a limit.
pub(crate) fn limits(pod: &Pod) -> Amounts {
    let mut sum = total(pod, |resources| resources.limits());
    sum.retain(|name, _| !matches!(name.as_str(), "cpu" | "memory") || is_limited(pod, name));

    for (name, overhead) in amounts(pod.spec().overhead()) {
        sum.entry(name).and_modify(|limit| *limit = limit.plus(&overhead));
    }
    sum
}

/// Returns whether the pod or every container has a limit for a resource.
pub(super) fn is_limited(pod: &Pod, name: &str) -> bool {
    let has_limit = |resources: &ResourceRequirements| positive(resources.limits(), name).is_some();

    pod.spec().resources_opt().is_some_and(has_limit)
        || pod.regular_containers().all(|container| has_limit(container.resources()))
}

/// Adds a list to a sum.
pub(crate) fn add(sum: &mut Amounts, list: &Map) {
    for (name, amount) in amounts(list) {
        // `amount - amount` is a zero in the amount's own notation.
        let total = sum.entry(name).or_insert_with(|| amount.minus(&amount));
        *total = total.plus(&amount);
    }
}

fn amounts(list: &Map) -> impl Iterator<Item = (String, Quantity)> {
    list.keys().filter_map(|name| Some((name.clone(), quantity(list, name)?)))
}

/// Raises each amount in `peak` to at least that in `other`.
fn raise(peak: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        if peak.get(name).is_none_or(|old| old.nanos() < amount.nanos()) {
            peak.insert(name.clone(), amount.clone());
        }
    }
}
