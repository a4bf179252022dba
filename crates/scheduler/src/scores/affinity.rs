//! Scores nodes by inter-pod affinity and anti-affinity, both the pod's own and that of existing pods.
//! Spec:
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#inter-pod-affinity-and-anti-affinity>.

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;

use super::{MAX, Score};
use crate::filters::affinity::{domains, matching_classes, term_matches};
use crate::labels::label;
use crate::place::{Candidate, Cycle};
use crate::snapshot::Class;
use crate::terms::PodTerm;

/// The InterPodAffinity score.
pub(super) const SCORE: Score = Score { weight: 2, score_nodes };

/// The weight of an existing pod's required affinity to this pod.
const REQUIRED: i64 = 1;

/// Sums of weights, by topology key and value.
type Sums<'a> = FxHashMap<(&'a str, &'a str), i64>;

fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    let sums = sums(cycle);
    if sums.is_empty() {
        return None;
    }

    let keys: BTreeSet<&str> = sums.keys().map(|(key, _)| *key).collect();
    let score = |candidate: &Candidate<'_>| -> i64 {
        let node_domains = keys.iter().filter_map(|key| Some((*key, label(&candidate.node.labels, key)?)));
        node_domains.filter_map(|domain| sums.get(&domain)).sum()
    };
    let scores: Vec<i64> = nodes.iter().map(score).collect();

    // Sums can be negative, so the lowest maps to 0 and the highest to `MAX`.
    let min = scores.iter().copied().min()?;
    let max = scores.iter().copied().max()?;
    let stretch = |score: i64| if max > min { MAX * (score - min) / (max - min) } else { 0 };
    Some(scores.into_iter().map(stretch).collect())
}

/// Sums, for each topology domain, the weights of the terms that match between the pod and the pods in that domain.
fn sums<'a>(cycle: &'a Cycle<'a>) -> Sums<'a> {
    let Cycle { pod, snapshot, .. } = *cycle;

    let mut sums = Sums::default();
    let mut add = |class: &'a Class, term: &'a PodTerm, weight: i64| {
        for (domain, count) in domains(class, &term.topology_key, snapshot) {
            *sums.entry(domain).or_default() += weight * count;
        }
    };

    for preferred in &pod.preferred_pods {
        for class in matching_classes(&preferred.term, snapshot) {
            add(class, &preferred.term, preferred.weight);
        }
    }

    for class in snapshot.classes().affecting(&pod.namespace) {
        let existing = &class.representative;
        for term in existing.pod_affinity.iter().filter(|term| term_matches(term, pod, snapshot)) {
            add(class, term, REQUIRED);
        }
        for preferred in existing.preferred_pods.iter().filter(|preferred| term_matches(&preferred.term, pod, snapshot))
        {
            add(class, &preferred.term, preferred.weight);
        }
    }
    sums
}
