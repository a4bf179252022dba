//! Computes a pod's total resource requests and limits.
//!
//! [`requests`] and [`limits`] sum over containers. [`effective_requests`] and [`effective_limits`] also include
//! pod-level resources (`spec.resources`) and overhead. See
//! <https://kubernetes.io/docs/concepts/workloads/pods/sidecar-containers/#resource-sharing-within-containers>.

use std::collections::BTreeMap;

use serde_json::Value;

use super::super::read::{entries, items, text};
use crate::quantity::Quantity;

/// Returns the peak requests of the containers: all regular containers and sidecars, or one init container and the
/// sidecars before it, whichever is larger.
#[must_use]
pub fn requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    aggregate(spec, "/resources/requests")
}

/// Like [`requests`], for limits. Containers without a limit add nothing.
#[must_use]
pub fn limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    aggregate(spec, "/resources/limits")
}

/// Returns the pod's effective requests. Pod-level requests override the container totals, and overhead is added.
#[must_use]
pub fn effective_requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = requests(spec);
    sum.extend(pod_level(spec, "/resources/requests"));
    for (name, more) in quantities(spec, "/overhead") {
        let total = sum.get(name).map_or_else(|| more.clone(), |known| known.plus(&more));
        sum.insert(name, total);
    }
    sum
}

/// Returns the pod's effective limits. Overhead is added only to limits that are set.
#[must_use]
pub fn effective_limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = limits(spec);
    sum.extend(pod_level(spec, "/resources/limits"));
    for (name, more) in quantities(spec, "/overhead") {
        if let Some(known) = sum.get_mut(name) {
            *known = known.plus(&more);
        }
    }
    sum
}

/// Returns whether the pod has pod-level requests or limits.
#[must_use]
pub fn has_pod_level_resources(spec: &Value) -> bool {
    ["/resources/requests", "/resources/limits"].iter().any(|which| pod_level(spec, which).next().is_some())
}

/// Returns the pod-level amounts. Only CPU, memory and huge pages are supported at pod level.
fn pod_level<'a>(spec: &'a Value, which: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    quantities(spec, which).filter(|(name, _)| ["cpu", "memory"].contains(name) || name.starts_with("hugepages-"))
}

fn quantities<'a>(object: &'a Value, which: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    entries(object, which).filter_map(|(name, amount)| Some((name, Quantity::from_json(amount).ok()?)))
}

fn aggregate<'a>(spec: &'a Value, which: &str) -> BTreeMap<&'a str, Quantity> {
    let mut sum: BTreeMap<&str, Quantity> = BTreeMap::new();
    let mut sidecars = sum.clone();
    let mut peak = sum.clone();
    for container in items(spec, "/containers") {
        add(&mut sum, container, which);
    }
    for container in items(spec, "/initContainers") {
        if text(container, "/restartPolicy") == "Always" {
            add(&mut sum, container, which);
            add(&mut sidecars, container, which);
        }
        // Only the resources that this container names can reach a new peak.
        let running = |(name, _)| sidecars.get(name).map(|amount: &Quantity| (name, amount.clone()));
        let mut now: BTreeMap<&str, Quantity> = quantities(container, which).filter_map(running).collect();
        if text(container, "/restartPolicy") != "Always" {
            add(&mut now, container, which);
        }
        raise(&mut peak, now);
    }
    raise(&mut sum, peak);
    sum
}

fn add<'a>(sum: &mut BTreeMap<&'a str, Quantity>, container: &'a Value, which: &str) {
    for (name, amount) in quantities(container, which) {
        let total = sum.get(name).map_or_else(|| amount.clone(), |known| known.plus(&amount));
        sum.insert(name, total);
    }
}

fn raise<'a>(most: &mut BTreeMap<&'a str, Quantity>, other: BTreeMap<&'a str, Quantity>) {
    for (name, amount) in other {
        if most.get(name).is_none_or(|known| amount > *known) {
            most.insert(name, amount);
        }
    }
}
