//! Requires that the node has enough unrequested resources for the pod.
//! Spec:
//! <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#how-pods-with-resource-requests-are-scheduled>.

use super::{Filter, Refusal};
use crate::place::{Candidate, Cycle};

/// The NodeResourcesFit filter.
pub(super) const FILTER: Filter = Filter { name: "NodeResourcesFit", concerns: |_| true, check, explain };

/// One resource: the pod's request, the node's allocatable amount, and the amount in use.
struct Wanted<'a> {
    name: &'a str,
    amount: i64,
    there: i64,
    taken: i64,
}

impl Wanted<'_> {
    fn lacks(&self) -> bool {
        self.amount > 0 && self.amount > self.there.saturating_sub(self.taken)
    }
}

fn has_no_place(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let pods = on.state.pods.len() + on.state.kept_from(cycle.pod).count();
    i64::try_from(pods).is_ok_and(|pods| pods >= on.node.allocatable.pods)
}

fn wanted<'a>(cycle: &'a Cycle<'_>, on: &'a Candidate<'_>) -> impl Iterator<Item = Wanted<'a>> {
    let (pod, there, taken) = (&cycle.pod.requests, &on.node.allocatable, &on.state.requested);
    let kept = on.state.amounts_kept_from(cycle.pod);
    let of = |name, amount, there, [taken, kept]: [i64; 2]| Wanted { name, amount, there, taken: taken + kept };
    let storage = [taken.ephemeral_storage, kept.ephemeral_storage];
    let known = [
        of("cpu", pod.milli_cpu, there.milli_cpu, [taken.milli_cpu, kept.milli_cpu]),
        of("memory", pod.memory, there.memory, [taken.memory, kept.memory]),
        of("ephemeral-storage", pod.ephemeral_storage, there.ephemeral_storage, storage),
    ];
    let amount = |of: &std::collections::BTreeMap<String, i64>, name: &str| of.get(name).copied().unwrap_or_default();
    let others = pod.extended.iter().filter(|(name, _)| !cycle.devices.provide(name, on.node));
    let others = others.map(move |(name, wanted)| Wanted {
        name,
        amount: *wanted,
        there: amount(&there.extended, name),
        taken: amount(&taken.extended, name) + amount(&kept.extended, name),
    });
    known.into_iter().chain(others)
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    !has_no_place(cycle, on) && !wanted(cycle, on).any(|one| one.lacks())
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Refusal {
    let lacking: Vec<Wanted<'_>> = wanted(cycle, on).filter(Wanted::lacks).collect();
    let full = has_no_place(cycle, on).then(|| "Too many pods".to_owned());
    let reasons = full.into_iter().chain(lacking.iter().map(|one| format!("Insufficient {}", one.name))).collect();
    Refusal { reasons, lasting: lacking.iter().any(|one| one.amount > one.there) }
}
