//! One scheduling cycle: filters the nodes, scores the feasible ones and selects the best.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/kube-scheduler/#kube-scheduler-implementation>.

use std::collections::{BTreeMap, BTreeSet};

use crate::devices::{self, Grant};
use crate::filters::affinity::AffinityCounts;
use crate::filters::nominated_pods::ReservedNodes;
use crate::filters::topology::SpreadState;
use crate::filters::{FILTERS, Filter, Rejection};
use crate::node::Node;
use crate::pod::Pod;
use crate::scores;
use crate::snapshot::{ClusterSnapshot, NodeState};
use crate::storage::{Choice, PodVolumes};
use crate::unschedulable::{NO_VICTIMS, NOT_HELPFUL, PreemptionStatus, Unschedulable};

/// The parameters of the 64-bit FNV hash.
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The result of scheduling a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Placement {
    /// The selected node's name.
    pub node: String,
    /// The node's score, or 0 if it was the only candidate.
    pub score: i64,
    /// The number of feasible nodes.
    pub feasible: usize,
    /// The PVC updates to write before binding.
    pub choices: Vec<Choice>,
    /// The ResourceClaim updates to write before binding.
    pub grants: Vec<Grant>,
}

/// The state of one scheduling cycle: the pod, the snapshot and what is precomputed from them.
pub(crate) struct Cycle<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) snapshot: &'a ClusterSnapshot,
    /// The only nodes to consider, if the pod's affinity lists them by name.
    only: Option<BTreeSet<&'a str>>,
    pub(crate) spreading: SpreadState<'a>,
    pub(crate) affinity: AffinityCounts<'a>,
    pub(crate) reserved: ReservedNodes<'a>,
    pub(crate) storage: PodVolumes<'a>,
    pub(crate) devices: devices::PodClaims<'a>,
    /// The filters that apply to the pod.
    filters: Vec<&'static Filter>,
}

/// A node and its cached totals.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) state: &'a NodeState,
    pub(crate) node: &'a Node,
}

/// Selects the best node for a pod.
///
/// # Errors
/// Returns [`Unschedulable`] if no node is feasible.
pub fn place(pod: &Pod, snapshot: &ClusterSnapshot) -> Result<Placement, Box<Unschedulable>> {
    if snapshot.is_empty() {
        return Err(Unschedulable::no_nodes().into());
    }

    let reject_all = |filter, reason| Unschedulable::everywhere(snapshot.len(), pod, filter, reason);
    let storage = PodVolumes::of(pod, snapshot).map_err(|error| reject_all("VolumeBinding", error.to_string()))?;
    let devices =
        devices::PodClaims::of(pod, snapshot).map_err(|error| reject_all("DynamicResources", error.to_string()))?;
    let cycle = Cycle::new(pod, snapshot, storage, devices);

    // Try the nominated node first, because pods were preempted there for this one.
    let nominated = snapshot.nominated(&pod.key()).and_then(|node| cycle.candidate(node));
    if let Some(nominated) = nominated.filter(|candidate| cycle.fits(candidate)) {
        return Ok(cycle.placement(&nominated, 0, 1));
    }

    let feasible: Vec<Candidate<'_>> = cycle.candidates().filter(|candidate| cycle.fits(candidate)).collect();

    // Using another node would hide a broken selector.
    if let Some(error) = cycle.devices.error() {
        return Err(reject_all("DynamicResources", error.to_string()).into());
    }

    match feasible.as_slice() {
        [] => Err(cycle.explain().into()),
        [only] => Ok(cycle.placement(only, 0, 1)),
        several => Ok(best(&cycle, several)),
    }
}

/// Returns whether a node can access all the volumes bound to a pod's claims.
#[must_use]
pub fn reaches(pod: &Pod, node: &str, snapshot: &ClusterSnapshot) -> bool {
    let Some(node) = snapshot.node(node) else { return false };
    PodVolumes::of(pod, snapshot).is_ok_and(|volumes| volumes.on(node).is_ok())
}

/// Selects the node with the highest total score. Ties are broken by a hash of the pod's UID and the node's name.
fn best(cycle: &Cycle<'_>, feasible: &[Candidate<'_>]) -> Placement {
    let totals = scores::totals(cycle, feasible);
    let top_score = totals.iter().max();
    let tied = totals.iter().zip(feasible).filter(|(score, _)| Some(*score) == top_score);

    let tie_breaker = mixer(&cycle.pod.uid);
    let (score, best) =
        tied.max_by_key(|(_, candidate)| tie_breaker(&candidate.node.name)).expect("there are several nodes");
    cycle.placement(best, *score, feasible.len())
}

/// An FNV-1a hash that breaks ties deterministically and spreads them over the nodes.
pub(crate) fn mix(uid: &str, node: &str) -> u64 {
    mixer(uid)(node)
}

/// Like [`mix`], with the UID hashed once for many nodes.
fn mixer(uid: &str) -> impl Fn(&str) -> u64 {
    let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    let of_pod = uid.bytes().chain([0]).fold(FNV_OFFSET_BASIS, add);
    move |node| node.bytes().fold(of_pod, add)
}

impl<'a> Cycle<'a> {
    pub(crate) fn new(
        pod: &'a Pod,
        snapshot: &'a ClusterSnapshot,
        storage: PodVolumes<'a>,
        devices: devices::PodClaims<'a>,
    ) -> Self {
        let only = named(pod);
        let spreading = SpreadState::of(pod, snapshot);
        let affinity = AffinityCounts::of(pod, snapshot);
        let reserved = ReservedNodes::of(pod, &storage, snapshot);

        let cycle = Self { pod, snapshot, only, spreading, affinity, reserved, storage, devices, filters: Vec::new() };
        Self { filters: FILTERS.iter().filter(|filter| (filter.applies)(&cycle)).collect(), ..cycle }
    }

    fn placement(&self, on: &Candidate<'_>, score: i64, feasible: usize) -> Placement {
        let choices = self.storage.on(on.node).unwrap_or_default();
        let grants = self.devices.on_chosen(on.node);
        Placement { node: on.node.name.clone(), score, feasible, choices, grants }
    }

    pub(crate) fn candidates(&self) -> impl Iterator<Item = Candidate<'a>> + use<'_, 'a> {
        let is_allowed = |node: &Node| self.only.as_ref().is_none_or(|only| only.contains(node.name.as_str()));
        let nodes = self.snapshot.nodes().map(|(state, node)| Candidate { state, node });
        nodes.filter(move |candidate| is_allowed(candidate.node))
    }

    /// Looks up a node by name.
    pub(crate) fn candidate(&self, name: &str) -> Option<Candidate<'a>> {
        let state = self.snapshot.state(name)?;
        Some(Candidate { state, node: state.node.as_ref()? })
    }

    pub(crate) fn fits(&self, candidate: &Candidate<'_>) -> bool {
        self.first_rejecting(candidate).is_none()
    }

    /// Returns the first filter that rejects a node.
    fn first_rejecting(&self, candidate: &Candidate<'_>) -> Option<&'static Filter> {
        self.filters.iter().copied().find(|filter| !(filter.check)(self, candidate))
    }

    /// Returns the name of the first filter that rejects a node, and its reasons.
    pub(crate) fn rejection(&self, candidate: &Candidate<'_>) -> Option<(&'static str, Rejection)> {
        let filter = self.first_rejecting(candidate)?;
        Some((filter.name, (filter.explain)(self, candidate)))
    }

    fn has_lower_priority_pods(&self, candidate: &Candidate<'_>) -> bool {
        candidate.state.pods.values().any(|other| other.priority < self.pod.priority)
    }

    /// Explains why no node is feasible, using the first rejection of each node.
    fn explain(&self) -> Unschedulable {
        let mut why = Unschedulable { nodes: self.snapshot.len(), ..Unschedulable::default() };
        let mut preemption = BTreeMap::new();
        let mut evaluated = 0;

        for candidate in self.candidates() {
            let Some((filter, rejection)) = self.rejection(&candidate) else { continue };
            evaluated += 1;
            if why.to_free.is_none() && filter == "DynamicResources" {
                why.to_free = self.devices.to_free(candidate.node).map(str::to_owned);
            }

            if rejection.unresolvable {
                *preemption.entry(NOT_HELPFUL.to_owned()).or_default() += 1;
            } else if self.has_lower_priority_pods(&candidate) {
                why.preemptible_nodes.push(candidate.node.name.clone());
            } else {
                *preemption.entry(NO_VICTIMS.to_owned()).or_default() += 1;
            }

            why.rejected_by.insert(filter);
            for reason in rejection.reasons {
                *why.reasons.entry(reason).or_default() += 1;
            }
        }

        // The remaining nodes were not candidates, because the pod's affinity lists others by name.
        let others = why.nodes - evaluated;
        if others > 0 {
            why.rejected_by.insert("NodeAffinity");
            why.reasons.insert("node(s) didn't satisfy plugin(s) [NodeAffinity]".to_owned(), others);
            *preemption.entry(NOT_HELPFUL.to_owned()).or_default() += others;
        }

        why.preemption = PreemptionStatus::of(self.pod, preemption);
        why.claims_devices = !self.pod.device_claims.is_empty();
        why
    }
}

/// Returns the nodes that the required node affinity lists by name, if every term does so.
fn named(pod: &Pod) -> Option<BTreeSet<&str>> {
    let terms = pod.node_terms.as_ref()?;
    if terms.is_empty() {
        return None;
    }

    let mut names = BTreeSet::new();
    for term in terms {
        names.append(&mut term.named()?);
    }
    Some(names)
}
