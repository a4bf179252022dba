//! Decides which writes can wait, so that the runner can merge them with the next ones.
//!
//! While pods start or stop, most writes only report an intermediate state. Each one costs a Raft entry, wakes other
//! controllers and goes to every watcher.

use api::kinds::Kind;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::endpoints::ENDPOINTS;
use api::kinds::job::JOB;
use api::kinds::read::items;
use api::kinds::replica_set::REPLICA_SET;
use api::meta;
use api_json::Value;
use api_views::{Deployment, Endpoint, ReplicaSet};

use crate::namespace::is_in_terminating_namespace;
use crate::{Action, View};

/// How soon an action must be executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// At once.
    Immediate,
    /// Something may be waiting for it, but it can be merged with the changes that closely follow an earlier write.
    Prompt,
    /// It only reports progress. Neither traffic nor another controller depends on it.
    Deferrable,
}

impl Priority {
    /// Classifies an action that was planned on `view`.
    #[must_use]
    pub fn of(view: &dyn View, action: &Action) -> Self {
        let Action::Update { kind, part, object: new } = action else { return Self::Immediate };
        let stored = || view.get(kind, meta::namespace(new), meta::name(new));

        if *part == "status" {
            let is_progress = is_in_terminating_namespace(view, new)
                || stored().is_some_and(|old| reports_only_progress(kind, &old, new));
            return if is_progress { Self::Deferrable } else { Self::Prompt };
        }

        let targets = if kind.is(&ENDPOINT_SLICE) {
            slice_targets
        } else if kind.is(&ENDPOINTS) {
            endpoints_targets
        } else {
            return Self::Immediate;
        };

        match stored() {
            Some(old) if old["metadata"] == new["metadata"] => Self::of_targets(&targets(&old), &targets(new)),
            _ => Self::Immediate,
        }
    }

    /// Classifies a change of a Service's endpoints. Traffic must stop going to a pod before the pod stops.
    fn of_targets(old: &[Target<'_>], new: &[Target<'_>]) -> Self {
        // Both lists have the same order, so one pass finds each old target among the new ones.
        let mut remaining = new.iter();
        let keeps_all = old.iter().all(|target| remaining.any(|other| other == target));

        if !keeps_all {
            Self::Immediate
        } else if new.len() > old.len() {
            Self::Prompt
        } else {
            Self::Deferrable
        }
    }
}

/// An endpoint that can get traffic.
#[derive(PartialEq)]
struct Target<'a> {
    endpoint: &'a Value,
    ports: &'a Value,
}

fn slice_targets(slice: &Value) -> Vec<Target<'_>> {
    let gets_traffic = |endpoint: &&Value| {
        let conditions = Endpoint::of(endpoint).conditions();

        // An unknown readiness counts as ready.
        conditions.ready_opt() != Some(false) || conditions.serving()
    };

    let endpoints = items(slice, "/endpoints").iter().filter(gets_traffic);
    endpoints.map(|endpoint| Target { endpoint, ports: &slice["ports"] }).collect()
}

fn endpoints_targets(endpoints: &Value) -> Vec<Target<'_>> {
    let mut targets = Vec::new();
    for subset in items(endpoints, "/subsets") {
        let addresses = items(subset, "/addresses").iter();
        targets.extend(addresses.map(|endpoint| Target { endpoint, ports: &subset["ports"] }));
    }
    targets
}

fn reports_only_progress(kind: &Kind, old: &Value, new: &Value) -> bool {
    if kind.is(&DEPLOYMENT) {
        is_deployment_progress(Deployment::of(old), Deployment::of(new))
    } else if kind.is(&REPLICA_SET) {
        is_replica_set_progress(ReplicaSet::of(old), ReplicaSet::of(new))
    } else if kind.is(&JOB) {
        without_pod_counts(&old["status"]) == without_pod_counts(&new["status"])
    } else {
        false
    }
}

/// Clients wait for the generation, a condition, or the end of the rollout.
fn is_deployment_progress(old: &Deployment, new: &Deployment) -> bool {
    let milestones = |deployment: &Deployment| {
        let status = deployment.status();
        let counts = [status.replicas(), status.updated_replicas(), status.available_replicas()];
        let is_complete = counts == [deployment.spec().replicas(); 3];

        (status.observed_generation(), is_complete)
    };

    old.metadata() == new.metadata()
        && milestones(old) == milestones(new)
        && condition_states(old.as_value()).eq(condition_states(new.as_value()))
}

/// A rollout waits for pods to become available, and with the strategy `Recreate` for the last old pod to be deleted.
fn is_replica_set_progress(old: &ReplicaSet, new: &ReplicaSet) -> bool {
    let is_scaled_to_zero = new.spec().replicas() == 0 && new.status().replicas() == 0;

    !is_scaled_to_zero
        && old.status().available_replicas() == new.status().available_replicas()
        && old.status().conditions() == new.status().conditions()
}

/// Returns each condition without its message and times.
fn condition_states(object: &Value) -> impl Iterator<Item = [&Value; 3]> {
    let conditions = items(object, "/status/conditions").iter();
    conditions.map(|condition| ["type", "status", "reason"].map(|field| &condition[field]))
}

/// Returns a Job's status without the numbers of unfinished pods, which upstream also batches.
fn without_pod_counts(status: &Value) -> Value {
    let mut rest = status.clone();
    if let Some(fields) = rest.as_object_mut() {
        fields.retain(|name, _| !["active", "ready", "terminating"].contains(&name.as_str()));
    }
    rest
}

#[cfg(test)]
mod tests;
