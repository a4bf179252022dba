//! PodDisruptionBudgets, as used by preemption.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/configure-pdb/>.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::selector;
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
        Self {
            namespace: object.metadata().namespace().to_owned(),
            selector: terms::read(object.spec().selector().as_value(), std::iter::empty()),
            allowed: object.status().disruptions_allowed(),
            disrupted: object.status().disrupted_pods().keys().cloned().collect(),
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

        let mut violations = Vec::with_capacity(pods.len());
        for pod in pods {
            let mut violates_budget = false;
            for (_, allowed) in budgets.iter_mut().filter(|(budget, _)| budget.counts(pod)) {
                *allowed -= 1;
                violates_budget |= *allowed < 0;
            }
            violations.push((pod.clone(), violates_budget));
        }
        violations
    }
}
