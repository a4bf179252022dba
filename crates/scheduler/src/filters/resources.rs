//! Requires that the node has enough unrequested resources for the pod.
//! Spec:
//! <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#how-pods-with-resource-requests-are-scheduled>.

use super::{Filter, Rejection};
use crate::amounts::Amounts;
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
    let requests = &cycle.pod.requests;
    let allocatable = &on.node.allocatable;
    let taken = &on.state.requested;
    let nominated = on.state.requests_nominated_ahead(cycle.pod);

    let standard = [
        ResourceFit {
            name: "cpu",
            amount: requests.milli_cpu,
            allocatable: allocatable.milli_cpu,
            taken: taken.milli_cpu.saturating_add(nominated.milli_cpu),
        },
        ResourceFit {
            name: "memory",
            amount: requests.memory,
            allocatable: allocatable.memory,
            taken: taken.memory.saturating_add(nominated.memory),
        },
        ResourceFit {
            name: "ephemeral-storage",
            amount: requests.ephemeral_storage,
            allocatable: allocatable.ephemeral_storage,
            taken: taken.ephemeral_storage.saturating_add(nominated.ephemeral_storage),
        },
    ];

    // The DynamicResources filter checks the resources that DRA provides.
    let not_from_dra = requests.extended.iter().filter(|(name, _)| !cycle.devices.provide(name, on.node));
    let extended = not_from_dra.map(move |(name, requested)| ResourceFit {
        name,
        amount: *requested,
        allocatable: extended_amount(allocatable, name),
        taken: extended_amount(taken, name).saturating_add(extended_amount(&nominated, name)),
    });

    standard.into_iter().chain(extended)
}

fn extended_amount(amounts: &Amounts, name: &str) -> i64 {
    amounts.extended.get(name).copied().unwrap_or_default()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    !has_too_many_pods(cycle, on) && !resource_fits(cycle, on).any(|resource| resource.lacks())
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    let mut reasons = Vec::new();
    if has_too_many_pods(cycle, on) {
        reasons.push("Too many pods".to_owned());
    }

    let mut unresolvable = false;
    for resource in resource_fits(cycle, on).filter(ResourceFit::lacks) {
        reasons.push(format!("Insufficient {}", resource.name));
        unresolvable |= resource.amount > resource.allocatable;
    }
    Rejection { reasons, unresolvable }
}
