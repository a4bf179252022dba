//! PodDisruptionBudgets, as used by preemption.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/configure-pdb/>.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::{meta, selector};
use api_json::Value;
use api_views::PodDisruptionBudget;

use super::ClusterSnapshot;
use crate::pod::Pod;
use crate::terms;

/// The fields of a PodDisruptionBudget that preemption uses.
#[derive(Clone, Debug)]
pub struct Budget {
    namespace: String,
    selector: selector::Labels,
    allowed: i64,
    /// The pods that are already counted as disrupted.
    disrupted: BTreeSet<String>,
}

impl Budget {
    /// Parses a PodDisruptionBudget.
    #[must_use]
    pub fn read(object: &Value) -> Self {
        let object = PodDisruptionBudget::of(object);
        let disrupted = object.pointer("/status/disruptedPods").and_then(Value::as_object);
        Self {
            namespace: meta::namespace(object).to_owned(),
            selector: terms::read(object.spec().selector(), std::iter::empty()),
            allowed: object.status().disruptions_allowed(),
            disrupted: disrupted.into_iter().flatten().map(|(name, _)| name.clone()).collect(),
        }
    }

    fn counts(&self, pod: &Pod) -> bool {
        // Upstream's preemption ignores both, although its eviction API does not.
        if self.selector.is_everything() || pod.labels.is_empty() {
            return false;
        }

        self.namespace == pod.namespace && !self.disrupted.contains(&pod.name) && self.selector.matches(&pod.labels)
    }
}

impl ClusterSnapshot {
    /// Pairs each pod with whether evicting it, after those before it, violates a budget.
    pub(crate) fn budget_violations(&self, pods: &[Arc<Pod>]) -> Vec<(Arc<Pod>, bool)> {
        let mut budgets: Vec<(&Budget, i64)> = self.budgets.values().map(|budget| (budget, budget.allowed)).collect();
        let guarded = |pod: &Arc<Pod>| {
            let mut guarded = false;
            for (_, left) in budgets.iter_mut().filter(|(budget, _)| budget.counts(pod)) {
                *left -= 1;
                guarded |= *left < 0;
            }
            (pod.clone(), guarded)
        };
        pods.iter().map(guarded).collect()
    }
}
