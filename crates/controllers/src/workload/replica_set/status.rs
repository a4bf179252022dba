//! Computes a ReplicaSet's status.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/replica-set-v1/#ReplicaSetStatus>.

use api::meta;
use api_json::{Value, json};
use api_views::{Pod, ReplicaSet, ReplicaSetCondition};
use jiff::Timestamp;

use crate::View;
use crate::workload::{available_at, labels, ready_since, set_count};

/// The condition for pods that could not be created or deleted.
const FAILURE: &str = "ReplicaFailure";

/// The observed state of a ReplicaSet.
pub(super) struct ObservedSet<'a> {
    pub(super) view: &'a dyn View,
    pub(super) set: &'a ReplicaSet,
    pub(super) active: &'a [&'a Pod],
    /// The number of terminating pods, if the kind reports it.
    pub(super) terminating: Option<usize>,
    /// The reason and message of a failed creation or deletion.
    pub(super) failure: Option<(&'static str, &'a str)>,
    pub(super) now: Timestamp,
}

impl ObservedSet<'_> {
    fn available(&self) -> impl Iterator<Item = Timestamp> {
        let min_ready = self.set.spec().min_ready_seconds();
        self.active.iter().filter_map(move |pod| available_at(self.view, pod, min_ready))
    }

    /// Returns when the next pod becomes available.
    pub(super) fn available_later(&self) -> Option<Timestamp> {
        self.available().filter(|at| *at > self.now).min()
    }

    pub(super) fn status(&self) -> Value {
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let template: Vec<(&str, &str)> = labels(self.set.spec().template());
        let labelled = |pod: &&&Pod| template.iter().all(|(key, value)| meta::label(pod, key) == Some(value));
        let mut status = json!({ "replicas": self.active.len() });
        if let Some(terminating) = self.terminating {
            status["terminatingReplicas"] = terminating.into();
        }
        for (field, count) in [
            ("fullyLabeledReplicas", self.active.iter().filter(labelled).count()),
            ("readyReplicas", self.active.iter().filter(|pod| ready_since(pod).is_some()).count()),
            ("availableReplicas", self.available().filter(|at| *at <= self.now).count()),
        ] {
            set_count(&mut status, field, number(count));
        }
        set_count(&mut status, "observedGeneration", meta::generation(self.set));
        let conditions = self.conditions();
        if !conditions.is_empty() {
            status["conditions"] = conditions.into();
        }
        status
    }

    fn conditions(&self) -> Vec<ReplicaSetCondition> {
        let known = self.set.status().conditions();
        let (failures, mut others): (Vec<ReplicaSetCondition>, Vec<ReplicaSetCondition>) =
            known.iter().cloned().partition(|condition| condition.type_() == FAILURE);
        if let Some((reason, message)) = self.failure {
            let new = || {
                json!({ "type": FAILURE, "status": "True", "reason": reason, "message": message,
                        "lastTransitionTime": meta::time(self.now) })
                .into()
            };
            others.push(failures.into_iter().next().unwrap_or_else(new));
        }
        others
    }
}
