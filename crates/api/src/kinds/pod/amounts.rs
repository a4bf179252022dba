//! What the containers of a pod ask for together, and may use: [`requests`] and [`limits`]. What the pod counts for, with what
//! it asks for as a whole (`spec.resources`) and its overhead: [`whole_requests`] and [`whole_limits`]. Spec:
//! <https://kubernetes.io/docs/concepts/workloads/pods/sidecar-containers/#resource-sharing-within-containers>.

use std::collections::BTreeMap;

use serde_json::Value;

use super::super::read::{entries, items, text};
use crate::quantity::Quantity;

/// What containers ask for at their most: all regular ones with all sidecars, or one init container with the sidecars before it.
#[must_use]
pub fn requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    together(spec, "/resources/requests")
}

/// What containers may use at their most, counted likewise; those without a limit add nothing.
#[must_use]
pub fn limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    together(spec, "/resources/limits")
}

/// What a pod asks for: what it says as a whole stands for its containers' words, and its overhead comes on top.
#[must_use]
pub fn whole_requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = requests(spec);
    sum.extend(of_the_whole(spec, "/resources/requests"));
    for (name, more) in named(spec, "/overhead") {
        let total = sum.get(name).map_or_else(|| more.clone(), |known| known.plus(&more));
        sum.insert(name, total);
    }
    sum
}

/// What a pod may use, likewise; its overhead adds to limits that there are, and makes none.
#[must_use]
pub fn whole_limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = limits(spec);
    sum.extend(of_the_whole(spec, "/resources/limits"));
    for (name, more) in named(spec, "/overhead") {
        if let Some(known) = sum.get_mut(name) {
            *known = known.plus(&more);
        }
    }
    sum
}

/// Whether a pod asks for anything as a whole.
#[must_use]
pub fn asks_as_a_whole(spec: &Value) -> bool {
    ["/resources/requests", "/resources/limits"].iter().any(|which| of_the_whole(spec, which).next().is_some())
}

/// Only these can be asked for as a whole.
fn of_the_whole<'a>(spec: &'a Value, which: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    named(spec, which).filter(|(name, _)| ["cpu", "memory"].contains(name) || name.starts_with("hugepages-"))
}

fn named<'a>(object: &'a Value, which: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    entries(object, which).filter_map(|(name, amount)| Some((name, Quantity::from_json(amount).ok()?)))
}

fn together<'a>(spec: &'a Value, which: &str) -> BTreeMap<&'a str, Quantity> {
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
        let mut now: BTreeMap<&str, Quantity> = named(container, which).filter_map(running).collect();
        if text(container, "/restartPolicy") != "Always" {
            add(&mut now, container, which);
        }
        raise(&mut peak, now);
    }
    raise(&mut sum, peak);
    sum
}

fn add<'a>(sum: &mut BTreeMap<&'a str, Quantity>, container: &'a Value, which: &str) {
    for (name, amount) in named(container, which) {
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
