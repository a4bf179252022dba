//! Computes which nodes are eligible for a DaemonSet, and groups its pods by node.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/#how-daemon-pods-are-scheduled>.

use std::collections::BTreeMap;

use api::kinds::pod::is_terminal;
use api::kinds::workload::percent;
use api_json::{Value, json};
use api_views::{DaemonSet, NodeSelectorRequirement};
use jiff::Timestamp;
use scheduler::{Node, Pod};

use super::{HASH_LABEL, pods};
use crate::View;
use crate::resource_ext::ResourceExt;
use crate::workload::{RollingLimits, available_at, to_count};

/// A DaemonSet with its nodes and pods, for one run.
pub(super) struct Daemons<'a> {
    pub(super) view: &'a dyn View,
    pub(super) set: &'a DaemonSet,
    pub(super) now: Timestamp,
    /// The hash of the current template.
    pub(super) hash: &'a str,
    /// The eligibility of every node.
    pub(super) nodes: BTreeMap<String, Eligibility>,
    /// The pods by node: bound pods first, then by age. Excludes terminal pods that are being deleted.
    pub(super) pods: BTreeMap<String, Vec<api_views::Pod>>,
}

/// Whether a node should run, or may keep, a daemon pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Eligibility {
    /// A pod should run on the node.
    pub(super) should_run: bool,
    /// An existing pod may keep running on the node.
    pub(super) may_stay: bool,
}

impl<'a> Daemons<'a> {
    pub(super) fn new(
        view: &'a dyn View,
        set: &'a DaemonSet,
        now: Timestamp,
        hash: &'a str,
        owned: Vec<api_views::Pod>,
    ) -> Self {
        let mut pods: BTreeMap<String, Vec<api_views::Pod>> = BTreeMap::new();
        for pod in owned.into_iter().filter(|pod| !is_terminal(pod.as_value()) || !pod.is_being_deleted()) {
            let node = target(&pod).to_owned();
            if !node.is_empty() {
                pods.entry(node).or_default().push(pod);
            }
        }

        let rank = |pod: &api_views::Pod| {
            let is_unbound = pod.spec().node_name().is_empty();
            (is_unbound, pod.metadata().creation_timestamp().to_owned(), pod.name().to_owned())
        };
        pods.values_mut().for_each(|pods| pods.sort_by_cached_key(rank));

        Self { view, set, now, hash, nodes: eligibility_by_node(view, set), pods }
    }

    /// Returns the set's pods on a node.
    pub(super) fn on(&self, node: &str) -> &[api_views::Pod] {
        self.pods.get(node).map_or(&[], Vec::as_slice)
    }

    /// Returns the number of nodes that should run a pod.
    pub(super) fn desired_count(&self) -> i64 {
        to_count(self.nodes.values().filter(|eligibility| eligibility.should_run).count())
    }

    /// Returns whether a pod has been ready for `minReadySeconds`.
    pub(super) fn is_available(&self, pod: &api_views::Pod) -> bool {
        self.available_at(pod).is_some_and(|at| at <= self.now)
    }

    /// Returns when the pod becomes available.
    pub(super) fn available_at(&self, pod: &api_views::Pod) -> Option<Timestamp> {
        available_at(self.view, pod, self.set.spec().min_ready_seconds())
    }

    /// Returns whether a pod has the current template. Pods from old clients are matched by template generation.
    pub(super) fn is_new(&self, pod: &api_views::Pod) -> bool {
        if !self.hash.is_empty() && pod.label(HASH_LABEL) == Some(self.hash) {
            return true;
        }

        let generation = pod.label(pods::GENERATION_LABEL);
        generation.is_some() && generation == self.set.annotation(api::kinds::daemon_set::TEMPLATE_GENERATION)
    }

    /// Returns `maxSurge` and `maxUnavailable` for this number of nodes.
    pub(super) fn rolling_limits(&self, nodes: i64) -> RollingLimits {
        let limits = self.set.spec().update_strategy().rolling_update();
        let resolve = |limit: Option<&Value>| limit.map_or(0, |limit| percent::of(limit, nodes, true));
        RollingLimits::new(resolve(limits.max_surge_opt()), resolve(limits.max_unavailable_opt()))
    }

    /// Returns whether the update strategy is `RollingUpdate`.
    pub(super) fn is_rolling(&self) -> bool {
        self.set.spec().update_strategy().type_() == "RollingUpdate"
    }

    /// Returns whether a new pod may run alongside the old one.
    pub(super) fn surges(&self) -> bool {
        // A percentage rounds up, so any surge above zero is at least 1 for a single node.
        self.is_rolling() && self.rolling_limits(1).max_surge > 0
    }
}

/// Returns the node that a pod is bound to or targets.
fn target(pod: &api_views::Pod) -> &str {
    match pod.spec().node_name() {
        "" => named(pod).unwrap_or_default(),
        bound => bound,
    }
}

/// Returns the single node that a pod's affinity names.
fn named(pod: &api_views::Pod) -> Option<&str> {
    let terms = pod
        .spec()
        .affinity()
        .node_affinity()
        .required_during_scheduling_ignored_during_execution()
        .node_selector_terms();

    let fields = terms.iter().flat_map(|term| term.match_fields());
    let is_name = |field: &&NodeSelectorRequirement| field.key() == "metadata.name" && field.operator() == "In";
    fields.filter(is_name).find_map(|field| match field.values() {
        [only] => only.as_str(),
        _ => None,
    })
}

/// Evaluates every node with the scheduler's predicates. An unparsable template yields no nodes.
fn eligibility_by_node(view: &dyn View, set: &DaemonSet) -> BTreeMap<String, Eligibility> {
    let template = pods::template_with_tolerations(set);
    let pod = json!({ "metadata": { "namespace": set.namespace() }, "spec": template.spec() });
    let Ok(pod) = Pod::read(&pod) else { return BTreeMap::new() };

    let nodes = view.nodes().list("").filter_map(|node| Node::read(node.as_value()).ok());
    nodes.map(|node| (node.name.clone(), eligibility(&pod, &node))).collect()
}

fn eligibility(pod: &Pod, node: &Node) -> Eligibility {
    let elsewhere = !pod.node.is_empty() && pod.node != node.name;
    if elsewhere || !pod.matches_node(node) {
        return Eligibility { should_run: false, may_stay: false };
    }

    // A `NoSchedule` taint only keeps new pods away. An existing pod has to leave only for `NoExecute`.
    let runs = pod.untolerated_taint(node).is_none();
    let evicts = node.taints.iter().any(|taint| taint.effect == "NoExecute" && !pod.tolerates(taint));
    Eligibility { should_run: runs, may_stay: !evicts }
}
