//! Computes a ReplicaSet's status.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/replica-set-v1/#ReplicaSetStatus>.

use api::meta;
use api_json::{Value, json};
use api_views::{Pod, ReplicaSet, ReplicaSetCondition};
use jiff::Timestamp;

use crate::View;
use crate::resource_ext::ResourceExt;
use crate::workload::{available_at, labels, ready_since, set_count, to_count};

/// The condition for pods that could not be created or deleted.
const FAILURE: &str = "ReplicaFailure";

/// A failed creation or deletion.
#[derive(Clone, Copy)]
pub(super) struct Failure<'a> {
    pub(super) reason: &'static str,
    pub(super) message: &'a str,
}

/// The observed state of a ReplicaSet.
pub(super) struct ObservedSet<'a> {
    pub(super) view: &'a dyn View,
    pub(super) set: &'a ReplicaSet,
    pub(super) active: &'a [&'a Pod],
    /// The number of terminating pods, if the kind reports it.
    pub(super) terminating: Option<usize>,
    pub(super) failure: Option<Failure<'a>>,
    pub(super) now: Timestamp,
}

impl ObservedSet<'_> {
    /// Returns when each ready pod became, or will become, available.
    fn available(&self) -> impl Iterator<Item = Timestamp> {
        let min_ready = self.set.spec().min_ready_seconds();
        self.active.iter().filter_map(move |pod| available_at(self.view, pod, min_ready))
    }

    /// Returns when the next pod becomes available.
    pub(super) fn available_later(&self) -> Option<Timestamp> {
        self.available().filter(|at| *at > self.now).min()
    }

    pub(super) fn status(&self) -> Value {
        let template_labels = labels(self.set.spec().template().as_value());
        let has_labels = |pod: &Pod| template_labels.iter().all(|(key, value)| pod.label(key) == Some(value));
        let fully_labeled = self.active.iter().filter(|pod| has_labels(pod)).count();
        let ready = self.active.iter().filter(|pod| ready_since(pod).is_some()).count();
        let available = self.available().filter(|at| *at <= self.now).count();

        let mut status = json!({ "replicas": self.active.len() });
        if let Some(terminating) = self.terminating {
            status["terminatingReplicas"] = terminating.into();
        }
        set_count(&mut status, "fullyLabeledReplicas", to_count(fully_labeled));
        set_count(&mut status, "readyReplicas", to_count(ready));
        set_count(&mut status, "availableReplicas", to_count(available));
        set_count(&mut status, "observedGeneration", self.set.metadata().generation());

        let conditions = self.conditions();
        if !conditions.is_empty() {
            status["conditions"] = conditions.into();
        }
        status
    }

    fn conditions(&self) -> Vec<ReplicaSetCondition> {
        let stored = self.set.status().conditions();
        let mut conditions: Vec<_> = stored.iter().filter(|condition| condition.type_() != FAILURE).cloned().collect();
        let Some(Failure { reason, message }) = self.failure else { return conditions };

        let failure = match stored.iter().find(|condition| condition.type_() == FAILURE) {
            Some(existing) => existing.clone(),
            None => ReplicaSetCondition::from(json!({
                "type": FAILURE,
                "status": "True",
                "reason": reason,
                "message": message,
                "lastTransitionTime": meta::time(self.now),
            })),
        };
        conditions.push(failure);
        conditions
    }
}
