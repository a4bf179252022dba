//! The model of a Deployment and its ReplicaSets that one run reads and modifies.

use std::collections::BTreeMap;

use api::kinds::replica_set::REPLICA_SET;
use api::kinds::workload::percent;
use api::meta;
use api_json::{Map, Value, json};
use api_views::{Deployment, DeploymentStatus, Pod, ReplicaSet, ReplicaSetStatus};
use jiff::Timestamp;

use super::{ADOPTION, NAME};
use crate::resource_ext::ResourceExt;
use crate::workload::adoption::Claimed;
use crate::workload::{PendingEvent, RollingLimits, controlled, sooner};
use crate::{Action, Patch, Plan, Preconditions, Target, View};

/// Annotation: the template's revision number.
pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";

/// Annotation: the Deployment's replica count when the ReplicaSet was scaled.
pub(super) const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";

/// Annotation: that replica count plus `maxSurge`.
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";

/// A ReplicaSet's stored and desired state.
#[derive(Clone, Debug)]
pub(super) struct Set {
    /// The stored object, or `None` if it has yet to be created.
    pub(super) object: Option<ReplicaSet>,
    pub(super) name: String,
    pub(super) size: i64,
    pub(super) min_ready_seconds: i64,
    pub(super) annotations: BTreeMap<String, String>,
    /// The manifest of a ReplicaSet that has yet to be created.
    pub(super) manifest: Value,
    pub(super) deleted: bool,
    /// The Event to record once the write succeeds.
    pub(super) event: Option<PendingEvent>,
}

impl Set {
    fn of(object: ReplicaSet) -> Self {
        Self {
            name: object.name().to_owned(),
            size: object.spec().replicas(),
            min_ready_seconds: object.spec().min_ready_seconds(),
            annotations: annotations(&object),
            manifest: Value::Null,
            deleted: false,
            event: None,
            object: Some(object),
        }
    }

    /// Returns the status, which is empty if the ReplicaSet does not exist yet.
    pub(super) fn status(&self) -> &ReplicaSetStatus {
        self.object.as_ref().map_or(ReplicaSetStatus::of(&Value::Null), ReplicaSet::status)
    }

    /// Parses an annotation as an integer.
    pub(super) fn int_annotation(&self, annotation: &str) -> Option<i64> {
        self.annotations.get(annotation)?.parse().ok()
    }

    /// Returns the creation time. A ReplicaSet that does not exist yet sorts last.
    pub(super) fn created(&self) -> Option<Timestamp> {
        self.object
            .as_ref()
            .map_or(Some(Timestamp::MAX), |object| meta::parse_time(object.metadata().creation_timestamp()))
    }

    pub(super) fn is_active(&self) -> bool {
        self.size > 0
    }

    fn action(&self, deployment: &Deployment) -> Option<Action> {
        let Some(object) = &self.object else { return Some(self.create(deployment)) };
        let target = Target::of(&REPLICA_SET, object.as_value());
        if self.deleted {
            return Some(Action::Delete {
                target,
                only: Preconditions::unchanged(object.as_value()),
                propagation: None,
            });
        }

        let mut spec = Map::new();
        if object.spec().replicas() != self.size {
            spec.insert("replicas", self.size.into());
        }
        if object.spec().min_ready_seconds() != self.min_ready_seconds {
            spec.insert("minReadySeconds", self.min_ready_seconds.into());
        }

        let mut patch = Map::new();
        if !spec.is_empty() {
            patch.insert("spec", spec.into());
        }
        if annotations(object) != self.annotations {
            patch.insert("metadata", json!({ "annotations": self.annotations }));
        }
        if patch.is_empty() {
            return None;
        }

        let only = Preconditions::unchanged(object.as_value());
        Some(Action::Patch { target, part: "", patch: Patch::Merge(patch.into()), only })
    }

    fn create(&self, deployment: &Deployment) -> Action {
        let mut object = self.manifest.clone();
        object["metadata"]["annotations"] = json!(self.annotations);
        object["spec"]["replicas"] = self.size.into();
        Action::Create { kind: REPLICA_SET.clone(), namespace: deployment.namespace().to_owned(), object }
    }
}

fn annotations(object: &ReplicaSet) -> BTreeMap<String, String> {
    meta::annotations(object.as_value()).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The state of one Deployment reconciliation.
pub(super) struct Rollout<'a> {
    pub(super) view: &'a dyn View,
    pub(super) deployment: &'a Deployment,
    pub(super) now: Timestamp,
    /// Oldest first.
    pub(super) sets: Vec<Set>,
    /// The index of the ReplicaSet with the current template.
    pub(super) newest: Option<usize>,
    /// The desired replica count.
    pub(super) desired: i64,
    pub(super) status: DeploymentStatus,
    /// The Deployment's revision annotation.
    pub(super) revision: Option<String>,
    pub(super) events: Vec<PendingEvent>,
    actions: Vec<Action>,
    pub(super) wake_at: Option<Timestamp>,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(view: &'a dyn View, deployment: &'a Deployment, now: Timestamp) -> Self {
        let Claimed { owned, actions } = ADOPTION.claim::<ReplicaSet>(view, deployment.as_value());
        let mut sets: Vec<Set> = owned.into_iter().map(Set::of).collect();
        sets.sort_by(|left, right| (left.created(), &left.name).cmp(&(right.created(), &right.name)));

        Self {
            view,
            deployment,
            now,
            sets,
            newest: None,
            desired: deployment.spec().replicas(),
            status: deployment.as_value().get("status").cloned().unwrap_or_else(|| json!({})).into(),
            revision: deployment.annotation(REVISION).map(str::to_owned),
            events: Vec::new(),
            actions,
            wake_at: None,
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.deployment.spec().paused()
    }

    pub(super) fn recreates(&self) -> bool {
        self.deployment.spec().strategy().type_() == "Recreate"
    }

    fn rolls(&self) -> bool {
        self.deployment.spec().strategy().type_() == "RollingUpdate"
    }

    fn rolling_limits(&self) -> RollingLimits {
        let limits = self.deployment.spec().strategy().rolling_update();
        // Percentages round up for the surge, and down for unavailable pods.
        let max_surge = limits.max_surge_opt().map_or(0, |limit| percent::of(limit, self.desired, true));
        let max_unavailable = limits.max_unavailable_opt().map_or(0, |limit| percent::of(limit, self.desired, false));
        RollingLimits::new(max_surge, max_unavailable)
    }

    pub(super) fn max_surge(&self) -> i64 {
        if self.rolls() { self.rolling_limits().max_surge } else { 0 }
    }

    pub(super) fn max_unavailable(&self) -> i64 {
        if !self.rolls() || self.desired == 0 { 0 } else { self.rolling_limits().max_unavailable.min(self.desired) }
    }

    /// Returns the ReplicaSet with the current template.
    pub(super) fn new_set(&self) -> Option<&Set> {
        self.newest.map(|index| &self.sets[index])
    }

    /// Returns the indexes of the old ReplicaSets, oldest first.
    pub(super) fn old(&self) -> Vec<usize> {
        (0..self.sets.len()).filter(|index| Some(*index) != self.newest).collect()
    }

    /// Returns the sum of all ReplicaSets' desired replicas.
    pub(super) fn total(&self) -> i64 {
        self.sets.iter().map(|set| set.size).sum()
    }

    /// Sums a status field over all ReplicaSets.
    pub(super) fn total_status(&self, field: fn(&ReplicaSetStatus) -> i64) -> i64 {
        self.sets.iter().map(|set| field(set.status())).sum()
    }

    /// Returns whether any old pods remain, including terminating ones.
    pub(super) fn old_pods_run(&self) -> bool {
        let old = self.old();
        if old.iter().any(|index| self.sets[*index].status().replicas() > 0) {
            return true;
        }

        // `status.replicas` excludes terminating pods, which may still be running.
        let objects = old.iter().filter_map(|index| self.sets[*index].object.as_ref());
        let mut pods = objects.flat_map(|set| controlled::<Pod>(self.view, set.as_value()));
        pods.any(|pod| !api::kinds::pod::is_terminal(pod.as_value()))
    }

    pub(super) fn wake(&mut self, at: Timestamp) {
        self.wake_at = sooner(self.wake_at, Some(at));
    }

    /// Returns the writes that bring the stored objects in line with the model.
    pub(super) fn plan(mut self) -> Plan {
        for set in &mut self.sets {
            let Some(mut action) = set.action(self.deployment) else { continue };
            if let Some(event) = set.event.take() {
                action = action.then(event.record(self.deployment, NAME));
            }
            self.actions.push(action);
        }

        self.actions.extend(self.write_status());
        self.actions.extend(self.events.into_iter().map(|event| event.record(self.deployment, NAME)));
        Plan { actions: self.actions, wake_at: self.wake_at }
    }
}
