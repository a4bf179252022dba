//! Requires that the node has enough unrequested resources for the pod.
//! Spec:
//! <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#how-pods-with-resource-requests-are-scheduled>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The NodeResourcesFit filter.
pub(super) const FILTER: Filter = Filter { name: "NodeResourcesFit", applies: |_| true, check, explain };

/// One resource: the pod's request, the node's allocatable amount, and the amount in use.
struct ResourceFit<'a> {
    name: &'a str,
    amount: i64,
    allocatable: i64,
    taken: i64,
}

impl ResourceFit<'_> {
    fn lacks(&self) -> bool {
        self.amount > 0 && self.amount > self.allocatable.saturating_sub(self.taken)
    }
}

fn has_too_many_pods(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let pods = on.state.pods.len() + on.state.nominated_ahead(cycle.pod).count();
    i64::try_from(pods).is_ok_and(|pods| pods >= on.node.allocatable.pods)
}

fn resource_fits<'a>(cycle: &'a Cycle<'_>, on: &'a Candidate<'_>) -> impl Iterator<Item = ResourceFit<'a>> {
    let (pod, allocatable, taken) = (&cycle.pod.requests, &on.node.allocatable, &on.state.requested);
    let nominated = on.state.requests_nominated_ahead(cycle.pod);
    let of = |name, amount, allocatable, [taken, nominated]: [i64; 2]| ResourceFit {
        name,
        amount,
        allocatable,
        taken: taken + nominated,
    };
    let storage = [taken.ephemeral_storage, nominated.ephemeral_storage];
    let known = [
        of("cpu", pod.milli_cpu, allocatable.milli_cpu, [taken.milli_cpu, nominated.milli_cpu]),
        of("memory", pod.memory, allocatable.memory, [taken.memory, nominated.memory]),
        of("ephemeral-storage", pod.ephemeral_storage, allocatable.ephemeral_storage, storage),
    ];
    let amount = |of: &std::collections::BTreeMap<String, i64>, name: &str| of.get(name).copied().unwrap_or_default();
    let others = pod.extended.iter().filter(|(name, _)| !cycle.devices.provide(name, on.node));
    let others = others.map(move |(name, requested)| ResourceFit {
        name,
        amount: *requested,
        allocatable: amount(&allocatable.extended, name),
        taken: amount(&taken.extended, name) + amount(&nominated.extended, name),
    });
    known.into_iter().chain(others)
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    !has_too_many_pods(cycle, on) && !resource_fits(cycle, on).any(|one| one.lacks())
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    let lacking: Vec<ResourceFit<'_>> = resource_fits(cycle, on).filter(ResourceFit::lacks).collect();
    let full = has_too_many_pods(cycle, on).then(|| "Too many pods".to_owned());
    let reasons = full.into_iter().chain(lacking.iter().map(|one| format!("Insufficient {}", one.name))).collect();
    Rejection { reasons, unresolvable: lacking.iter().any(|one| one.amount > one.allocatable) }
}
