//! One placement: filter the nodes, score the rest, take the best. Main function: [`place`].
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/kube-scheduler/#kube-scheduler-implementation>.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    devices::{self, Grant},
    filters::{FILTERS, Filter, Refusal, affinity::Neighbours, topology::Spreading},
    node::Node,
    pod::Pod,
    scores,
    snapshot::{ClusterSnapshot, NodeState},
    storage::{Choice, Wants},
    unschedulable::{NO_VICTIMS, NOT_HELPFUL, Preempting, Unschedulable},
};

/// Where a pod goes.
#[derive(Clone, Debug, PartialEq)]
pub struct Placement {
    /// The node's name.
    pub node: String,
    /// Its score; 0 if it was the only one.
    pub score: i64,
    /// How many nodes would do.
    pub feasible: usize,
    /// What is to be done about its claims first.
    pub choices: Vec<Choice>,
    /// What is to be written about its claims of devices first.
    pub grants: Vec<Grant>,
}

/// What all nodes are compared with: the pod, the cluster, and what is worked out once for both.
pub(crate) struct Cycle<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) snapshot: &'a ClusterSnapshot,
    /// The only nodes that the pod's affinity names, if it does.
    only: Option<BTreeSet<&'a str>>,
    pub(crate) spreading: Spreading<'a>,
    pub(crate) neighbours: Neighbours<'a>,
    pub(crate) storage: Wants<'a>,
    pub(crate) devices: devices::Wants<'a>,
    /// Those that concern the pod.
    filters: Vec<&'static Filter>,
}

/// A known node and its sums.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) state: &'a NodeState,
    pub(crate) node: &'a Node,
}

/// The best node for a pod.
///
/// # Errors
/// [`Unschedulable`] where no node will do.
pub fn place(pod: &Pod, snapshot: &ClusterSnapshot) -> Result<Placement, Box<Unschedulable>> {
    if snapshot.is_empty() {
        return Err(Unschedulable::no_nodes().into());
    }
    let storage =
        Wants::of(pod, snapshot).map_err(|why| Unschedulable::everywhere(snapshot.len(), pod, "VolumeBinding", why))?;
    let devices = devices::Wants::of(pod, snapshot)
        .map_err(|why| Unschedulable::everywhere(snapshot.len(), pod, "DynamicResources", why))?;
    let cycle = Cycle::new(pod, snapshot, storage, devices);
    // Others have gone from it for this pod.
    let kept = snapshot.nominated(&pod.key()).and_then(|node| cycle.candidate(node));
    if let Some(kept) = kept.filter(|one| cycle.fits(one)) {
        return Ok(cycle.placement(&kept, 0, 1));
    }
    let feasible: Vec<Candidate<'_>> = cycle.candidates().filter(|one| cycle.fits(one)).collect();
    match feasible.as_slice() {
        [] => Err(cycle.explain().into()),
        [only] => Ok(cycle.placement(only, 0, 1)),
        several => Ok(best(&cycle, several)),
    }
}

/// Whether a node reaches all that a pod's claims are bound to.
#[must_use]
pub fn reaches(pod: &Pod, node: &str, snapshot: &ClusterSnapshot) -> bool {
    let node = snapshot.node(node);
    Wants::of(pod, snapshot).is_ok_and(|wants| node.is_some_and(|node| wants.on(node).is_ok()))
}

fn best(cycle: &Cycle<'_>, feasible: &[Candidate<'_>]) -> Placement {
    let totals = scores::totals(cycle, feasible);
    let top = totals.iter().max();
    let equals = totals.iter().zip(feasible).filter(|(score, _)| Some(*score) == top);
    let mixed = mixer(&cycle.pod.uid);
    let (score, best) = equals.max_by_key(|(_, one)| mixed(&one.node.name)).expect("there are several nodes");
    cycle.placement(best, *score, feasible.len())
}

/// FNV-1a: spreads equal choices over the nodes, the same way each time.
pub(crate) fn mix(uid: &str, node: &str) -> u64 {
    mixer(uid)(node)
}

/// The same for many nodes.
fn mixer(uid: &str) -> impl Fn(&str) -> u64 {
    let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let of_pod = uid.bytes().chain([0]).fold(0xcbf2_9ce4_8422_2325, add);
    move |node| node.bytes().fold(of_pod, add)
}

impl<'a> Cycle<'a> {
    pub(crate) fn new(
        pod: &'a Pod,
        snapshot: &'a ClusterSnapshot,
        storage: Wants<'a>,
        devices: devices::Wants<'a>,
    ) -> Self {
        let only = named(pod);
        let spreading = Spreading::of(pod, snapshot);
        let neighbours = Neighbours::of(pod, snapshot);
        let cycle = Self { pod, snapshot, only, spreading, neighbours, storage, devices, filters: Vec::new() };
        Self { filters: FILTERS.iter().filter(|filter| (filter.concerns)(&cycle)).collect(), ..cycle }
    }

    fn placement(&self, on: &Candidate<'_>, score: i64, feasible: usize) -> Placement {
        let choices = self.storage.on(on.node).unwrap_or_default();
        let grants = self.devices.on_chosen(on.node);
        Placement { node: on.node.name.clone(), score, feasible, choices, grants }
    }

    pub(crate) fn candidates(&self) -> impl Iterator<Item = Candidate<'a>> + use<'_, 'a> {
        let named = |node: &Node| self.only.as_ref().is_none_or(|only| only.contains(node.name.as_str()));
        let all = self.snapshot.nodes().map(|(state, node)| Candidate { state, node });
        all.filter(move |one| named(one.node))
    }

    /// A node by its name.
    pub(crate) fn candidate(&self, name: &str) -> Option<Candidate<'a>> {
        let state = self.snapshot.state(name)?;
        Some(Candidate { state, node: state.node.as_ref()? })
    }

    pub(crate) fn fits(&self, candidate: &Candidate<'_>) -> bool {
        self.refusing(candidate).is_none()
    }

    /// The first filter that refuses a node.
    fn refusing(&self, candidate: &Candidate<'_>) -> Option<&'static Filter> {
        self.filters.iter().copied().find(|filter| !(filter.check)(self, candidate))
    }

    /// Whether a node may take the pod once less important ones are gone.
    pub(crate) fn may_yield(&self, candidate: &Candidate<'_>) -> bool {
        let passing = |filter: &Filter| !(filter.explain)(self, candidate).lasting;
        self.less_important_on(candidate) && self.refusing(candidate).is_some_and(passing)
    }

    fn less_important_on(&self, candidate: &Candidate<'_>) -> bool {
        candidate.state.pods.values().any(|other| other.priority < self.pod.priority)
    }

    /// Why no node will do: of each node what the first filter says that refuses it.
    fn explain(&self) -> Unschedulable {
        let mut why = Unschedulable { nodes: self.snapshot.len(), ..Unschedulable::default() };
        let mut preemption = BTreeMap::new();
        let mut looked_at = 0;
        for candidate in self.candidates() {
            let Some(filter) = self.refusing(&candidate) else { continue };
            let refusal = (filter.explain)(self, &candidate);
            looked_at += 1;
            if why.to_free.is_none() && filter.name == "DynamicResources" {
                why.to_free = self.devices.to_free(candidate.node).map(str::to_owned);
            }
            why.refused_by.insert(filter.name);
            *preemption.entry(self.preemption(&candidate, &refusal)).or_default() += 1;
            refusal.reasons.into_iter().for_each(|reason| *why.reasons.entry(reason).or_default() += 1);
        }
        let others = why.nodes - looked_at;
        if others > 0 {
            why.refused_by.insert("NodeAffinity");
            why.reasons.insert("node(s) didn't satisfy plugin(s) [NodeAffinity]".to_owned(), others);
            *preemption.entry(NOT_HELPFUL.to_owned()).or_default() += others;
        }
        why.preemption = Preempting::of(self.pod, preemption);
        why.claims_devices = !self.pod.device_claims.is_empty();
        why
    }

    /// Why making other pods go from a node does not help, if it does not.
    fn preemption(&self, candidate: &Candidate<'_>, refusal: &Refusal) -> String {
        match refusal.reasons.first() {
            Some(first) if !refusal.lasting && self.less_important_on(candidate) => first.clone(),
            _ if refusal.lasting => NOT_HELPFUL.to_owned(),
            _ => NO_VICTIMS.to_owned(),
        }
    }
}

/// The nodes that the required node affinity names, if each of its terms does.
fn named(pod: &Pod) -> Option<BTreeSet<&str>> {
    let terms = pod.node_terms.as_ref()?;
    let lists: Option<Vec<BTreeSet<&str>>> = terms.iter().map(|term| term.named()).collect();
    Some(lists?.into_iter().flatten().collect()).filter(|_| !terms.is_empty())
}
