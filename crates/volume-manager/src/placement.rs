//! Chooses the node that a volume moves to, is restored on or has its replica on.

mod scheduling;

use api::kinds::job::JOB;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::stateful_set::STATEFUL_SET;
use api::{condition, meta};
use api_views::{Job, Node, Pod, ReplicaSet, StatefulSet, StorageClass, TopologySelectorLabelRequirement};
use scheduler::{Relocation, RelocationError};
use volume_core::Placement;

use self::scheduling::Preemption;
pub(crate) use self::scheduling::Scheduling;
use super::inventory::{Inventory, controller_of, is_passing, node_of};

/// Why a volume cannot go to another node.
#[derive(Debug, thiserror::Error)]
enum PlacementError {
    #[error("the template of pod {0} sets nodeName, so the pod cannot follow")]
    Pinned(String),
    #[error("node {node} {reason}")]
    RequestedNode { node: String, reason: Unfit },
    #[error("no other node can run its pods; for example, node {node} {reason}")]
    AllNodes { node: String, reason: Unfit },
    #[error("there is no other node")]
    NoOtherNode,
}

/// Why a node cannot run a volume's pods. The message follows the node's name.
#[derive(Debug, thiserror::Error)]
enum Unfit {
    #[error("is not a member")]
    NotAMember,
    #[error("runs no pods")]
    RunsNoPods,
    #[error("is not ready")]
    NotReady,
    #[error("is leaving")]
    Leaving,
    #[error("is cordoned")]
    Cordoned,
    #[error("is outside the allowedTopologies of the StorageClass")]
    OutsideTopologies,
    #[error(transparent)]
    Unschedulable(#[from] RelocationError),
}

/// Orders the candidates for a volume. The least is the best, and earlier fields count more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    is_avoided: bool,
    /// Whether the node has none of the other volumes of the volume's pods.
    is_apart_from_group: bool,
    lacks_replica: bool,
    is_at_other_site: bool,
    /// The number of volumes and replicas on the node.
    load: usize,
    node: &'a str,
}

impl Placement for Inventory<'_> {
    fn choose_node(&self, name: &str, requested: Option<&str>) -> Result<String, String> {
        self.place(name, requested).map_err(|error| error.to_string())
    }
}

impl Inventory<'_> {
    /// Returns `requested`, or else the best other node, if the volume's pods can run there.
    fn place(&self, name: &str, requested: Option<&str>) -> Result<String, PlacementError> {
        let group = self.cluster.group(name);
        let mut pods: Vec<Pod> = group.iter().flat_map(|name| self.pods(name)).collect();
        // A pod with several volumes counts once.
        pods.sort_by(|left, right| left.metadata().uid().cmp(right.metadata().uid()));
        pods.dedup_by(|left, right| left.metadata().uid() == right.metadata().uid());

        // A passing pod must not decide where an application fails over to.
        let wants_replica = self.cluster.wants_replica(name);
        let ignores_passing = wants_replica && !pods.iter().all(is_passing);
        let needs_other_volume = |pod: &Pod| self.pod(pod).volumes.iter().any(|volume| !group.contains(volume));
        pods.retain(|pod| !is_passing(pod) || !(ignores_passing || needs_other_volume(pod)));

        if let Some(pod) = pods.iter().find(|pod| self.is_pinned(pod)) {
            return Err(PlacementError::Pinned(pod.metadata().name().to_owned()));
        }

        // Nothing reserves room for a failover, so the pods get it as they would from the scheduler.
        let last_resort = if wants_replica { Preemption::Allowed } else { Preemption::Forbidden };
        let relocation = self.relocation(&group, &pods);
        if let Some(node) = requested {
            return match self.check_node(node, name, &relocation, last_resort) {
                Ok(()) => Ok(node.to_owned()),
                Err(reason) => Err(PlacementError::RequestedNode { node: node.to_owned(), reason }),
            };
        }

        let candidates = self.candidates(name);
        for candidate in candidates.iter().filter(|candidate| !candidate.is_avoided) {
            let preemption = if candidate.lacks_replica { Preemption::Forbidden } else { last_resort };
            if self.check_node(candidate.node, name, &relocation, preemption).is_ok() {
                return Ok(candidate.node.to_owned());
            }
        }

        let mut first_error = None;
        for Rank { node, .. } in candidates {
            let Err(reason) = self.check_node(node, name, &relocation, last_resort) else { return Ok(node.to_owned()) };
            first_error.get_or_insert_with(|| PlacementError::AllNodes { node: node.to_owned(), reason });
        }
        Err(first_error.unwrap_or(PlacementError::NoOtherNode))
    }

    /// Returns the nodes other than the volume's, best first.
    fn candidates(&self, name: &str) -> Vec<Rank<'_>> {
        let group = self.cluster.group(name);
        let current = self.volumes.get(name).map_or("", node_of);
        let site = self.cluster.node(current).map(|node| &node.site);

        let mut candidates = Vec::new();
        for node in self.cluster.nodes.iter().filter(|node| node.name != current) {
            let has_replica = |volume: &str| self.replica_node(volume) == Some(&node.name);
            let has_copy = |volume: &&String| self.destination(volume) == node.name || has_replica(volume);

            candidates.push(Rank {
                is_avoided: self.cluster.avoids(name, &node.name),
                is_apart_from_group: !group.iter().any(|volume| self.destination(volume) == node.name),
                lacks_replica: !has_replica(name),
                is_at_other_site: Some(&node.site) != site,
                load: self.volumes.keys().filter(has_copy).count(),
                node: &node.name,
            });
        }

        candidates.sort();
        candidates
    }

    /// Returns where a volume will be once its operation is over.
    fn destination(&self, name: &str) -> &str {
        match &self.cluster.records[name].operation {
            Some(operation) => &operation.to,
            None => self.volumes.get(name).map_or("", node_of),
        }
    }

    fn replica_node(&self, name: &str) -> Option<&String> {
        self.cluster.records[name].replica.as_ref().map(|replica| &replica.node)
    }

    /// Returns whether the template of a pod's controller sets `nodeName`, so that a new pod could not follow the
    /// volume.
    fn is_pinned(&self, pod: &Pod) -> bool {
        let Some(owner) = controller_of(pod.metadata()) else { return false };
        let namespace = pod.metadata().namespace();
        let name = owner.name();

        let template = match owner.kind() {
            "ReplicaSet" => {
                self.get(&REPLICA_SET, namespace, name).map(|set: ReplicaSet| set.spec().template().clone())
            }
            "StatefulSet" => {
                self.get(&STATEFUL_SET, namespace, name).map(|set: StatefulSet| set.spec().template().clone())
            }
            "Job" => self.get(&JOB, namespace, name).map(|job: Job| job.spec().template().clone()),
            _ => None,
        };
        template.is_some_and(|template| !template.spec().node_name().is_empty())
    }

    /// Checks that a node can take the volume, even if no pod uses it, and then that the scheduler accepts its pods.
    fn check_node(
        &self,
        name: &str,
        volume: &str,
        relocation: &Relocation,
        preemption: Preemption,
    ) -> Result<(), Unfit> {
        let member = self.cluster.node(name).ok_or(Unfit::NotAMember)?;
        let node = self.node(name).ok_or(Unfit::RunsNoPods)?;
        if member.down_for.is_some() || !condition::holds(node.as_value(), "Ready") {
            return Err(Unfit::NotReady);
        }
        if member.is_leaving {
            return Err(Unfit::Leaving);
        }
        if node.spec().unschedulable() {
            return Err(Unfit::Cordoned);
        }

        // The scheduler applies these topologies only to new volumes.
        let class = self.volumes.get(volume).and_then(|volume| self.class(volume));
        if class.is_some_and(|class| !is_in_allowed_topologies(&node, &class)) {
            return Err(Unfit::OutsideTopologies);
        }

        Ok(self.run_filters(relocation, name, preemption)?)
    }
}

fn is_in_allowed_topologies(node: &Node, class: &StorageClass) -> bool {
    let is_met = |requirement: &TopologySelectorLabelRequirement| {
        let label = meta::label(node.as_value(), requirement.key());
        label.is_some_and(|label| requirement.values().iter().any(|value| value == label))
    };

    let topologies = class.allowed_topologies();
    topologies.is_empty() || topologies.iter().any(|topology| topology.match_label_expressions().iter().all(is_met))
}
