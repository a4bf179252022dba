//! Enforces required inter-pod affinity and anti-affinity, including that of existing pods.
//! Spec:
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#inter-pod-affinity-and-anti-affinity>.

use rustc_hash::FxHashMap;

use super::{Filter, Rejection};
use crate::labels::label;
use crate::node::Node;
use crate::place::{Candidate, Cycle};
use crate::pod::Pod;
use crate::snapshot::{Class, ClusterSnapshot};
use crate::terms::PodTerm;

/// The InterPodAffinity filter.
pub(super) const FILTER: Filter = Filter { name: "InterPodAffinity", applies, check, explain };

/// Pod counts by topology key and value.
type Domains<'a> = FxHashMap<(&'a str, &'a str), i64>;

/// The domains of the pods that match a pod's affinity or anti-affinity, and of the pods whose anti-affinity matches
/// it.
#[derive(Default)]
pub(crate) struct AffinityCounts<'a> {
    affinity: Domains<'a>,
    anti_affinity: Domains<'a>,
    existing_anti_affinity: Domains<'a>,
    /// Whether no pod matches its affinity yet but it matches itself. The first pod of such a group can go anywhere.
    is_first_of_group: bool,
}

/// Returns whether a term matches a pod.
pub(crate) fn term_matches(term: &PodTerm, other: &Pod, snapshot: &ClusterSnapshot) -> bool {
    term.matches(&other.namespace, snapshot.labels_of_namespace(&other.namespace), &other.labels)
}

/// Returns the pod classes that a term matches.
pub(crate) fn matching_classes<'a>(
    term: &'a PodTerm,
    snapshot: &'a ClusterSnapshot,
) -> impl Iterator<Item = &'a Class> {
    snapshot.classes().in_reach_of(term).filter(|class| term_matches(term, &class.representative, snapshot))
}

/// Returns the domains of a class's pods under a topology key, with their counts.
pub(crate) fn domains<'a>(
    class: &'a Class,
    key: &'a str,
    snapshot: &'a ClusterSnapshot,
) -> impl Iterator<Item = ((&'a str, &'a str), i64)> {
    let domain = move |slot: usize| label(&snapshot.node_at(slot)?.labels, key);
    class.nodes.iter().filter_map(move |(slot, count)| Some(((key, domain(*slot)?), *count)))
}

impl<'a> AffinityCounts<'a> {
    /// Counts, by topology domain, the pods that the pod's required terms match and the pods whose anti-affinity
    /// matches it.
    pub(crate) fn of(pod: &'a Pod, snapshot: &'a ClusterSnapshot) -> Self {
        let mut counts = Self::default();
        for class in snapshot.classes().affecting(&pod.namespace) {
            for term in class.representative.pod_anti_affinity.iter().filter(|term| term_matches(term, pod, snapshot)) {
                add(&mut counts.existing_anti_affinity, class, term, snapshot);
            }
        }

        if pod.pod_affinity.is_empty() && pod.pod_anti_affinity.is_empty() {
            return counts;
        }

        // A pod counts only if it matches all terms, so any one term finds the classes to check.
        let matches_affinity = |other: &Pod| pod.pod_affinity.iter().all(|term| term_matches(term, other, snapshot));
        if let Some(first) = pod.pod_affinity.first() {
            for class in matching_classes(first, snapshot).filter(|class| matches_affinity(&class.representative)) {
                for term in &pod.pod_affinity {
                    add(&mut counts.affinity, class, term, snapshot);
                }
            }
        }
        counts.is_first_of_group = counts.affinity.is_empty() && matches_affinity(pod);

        for term in &pod.pod_anti_affinity {
            for class in matching_classes(term, snapshot) {
                add(&mut counts.anti_affinity, class, term, snapshot);
            }
        }
        counts
    }

    fn satisfies_existing(&self, node: &Node) -> bool {
        let is_repelled =
            |(key, value): &(String, String)| self.existing_anti_affinity.contains_key(&(key.as_str(), value.as_str()));
        self.existing_anti_affinity.is_empty() || !node.labels.iter().any(is_repelled)
    }

    fn satisfies_affinity(&self, pod: &Pod, node: &Node) -> bool {
        pod.pod_affinity.iter().all(|term| {
            let Some(value) = label(&node.labels, &term.topology_key) else { return false };
            self.is_first_of_group || self.affinity.contains_key(&(term.topology_key.as_str(), value))
        })
    }

    fn satisfies_anti_affinity(&self, pod: &Pod, node: &Node) -> bool {
        let is_violated = |term: &PodTerm| {
            label(&node.labels, &term.topology_key)
                .is_some_and(|value| self.anti_affinity.contains_key(&(term.topology_key.as_str(), value)))
        };
        !pod.pod_anti_affinity.iter().any(is_violated)
    }
}

fn add<'a>(counts: &mut Domains<'a>, class: &'a Class, term: &'a PodTerm, snapshot: &'a ClusterSnapshot) {
    for (domain, count) in domains(class, &term.topology_key, snapshot) {
        *counts.entry(domain).or_default() += count;
    }
}

/// Returns the topology keys under which the anti-affinity of `pod` keeps it away from `other`.
pub(super) fn repelling_keys<'a>(
    pod: &'a Pod,
    other: &'a Pod,
    snapshot: &'a ClusterSnapshot,
) -> impl Iterator<Item = &'a str> {
    let terms = pod.pod_anti_affinity.iter().filter(|term| term_matches(term, other, snapshot));
    terms.map(|term| term.topology_key.as_str())
}

/// The kind of rule that a node violates.
enum Violation {
    Affinity,
    AntiAffinity,
    ExistingAntiAffinity,
}

/// Returns the first rule that the node would violate. A nominee is a pod for which others were preempted on the node.
fn first_violation(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Option<Violation> {
    let pod = cycle.pod;
    if !cycle.affinity.satisfies_affinity(pod, on.node) {
        return Some(Violation::Affinity);
    }

    // A nominee on this node shares every domain that the node has a label for.
    let repels = |pod: &Pod, other: &Pod| {
        repelling_keys(pod, other, cycle.snapshot).any(|key| label(&on.node.labels, key).is_some())
    };
    let nominees = || on.state.nominated_ahead(pod);

    if !cycle.affinity.satisfies_anti_affinity(pod, on.node) || nominees().any(|nominee| repels(pod, nominee)) {
        return Some(Violation::AntiAffinity);
    }
    if !cycle.affinity.satisfies_existing(on.node) || nominees().any(|nominee| repels(nominee, pod)) {
        return Some(Violation::ExistingAntiAffinity);
    }
    None
}

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.pod_affinity.is_empty()
        || !cycle.pod.pod_anti_affinity.is_empty()
        || !cycle.affinity.existing_anti_affinity.is_empty()
        || cycle.snapshot.has_nominations()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    first_violation(cycle, on).is_none()
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    match first_violation(cycle, on) {
        Some(Violation::Affinity) => Rejection::unresolvable("node(s) didn't match pod affinity rules"),
        Some(Violation::AntiAffinity) => Rejection::resolvable("node(s) didn't match pod anti-affinity rules"),
        Some(Violation::ExistingAntiAffinity) | None => {
            Rejection::resolvable("node(s) didn't satisfy existing pods anti-affinity rules")
        }
    }
}
