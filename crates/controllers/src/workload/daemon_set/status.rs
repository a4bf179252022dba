//! Computes a DaemonSet's status.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/daemon-set-v1/#DaemonSetStatus>.

use api::meta;
use api_json::{Value, json};
use api_views::Pod;

use super::nodes::Daemons;
use crate::workload::{ready_since, set_count};

impl Daemons<'_> {
    pub(super) fn status(&self) -> Value {
        let on = |runs: bool| {
            let nodes = self.nodes.iter().filter(move |(_, eligibility)| eligibility.should_run == runs);
            nodes.filter_map(|(node, _)| self.on(node).first()).collect::<Vec<&Pod>>()
        };
        let (desired, oldest, misplaced) = (self.desired_count(), on(true), on(false));
        let number =
            |is: &dyn Fn(&Pod) -> bool| i64::try_from(oldest.iter().filter(|pod| is(pod)).count()).unwrap_or(i64::MAX);
        let available = number(&|pod| self.is_available(pod));
        let mut status = json!({
            "desiredNumberScheduled": desired, "currentNumberScheduled": oldest.len(),
            "numberMisscheduled": misplaced.len(), "numberReady": number(&|pod| ready_since(pod).is_some()),
        });
        for (field, number) in [
            ("observedGeneration", meta::generation(self.set)),
            ("updatedNumberScheduled", number(&|pod| self.is_new(pod))),
            ("numberAvailable", available),
            ("numberUnavailable", desired - available),
            ("collisionCount", self.set.status().collision_count()),
        ] {
            set_count(&mut status, field, number);
        }
        if let Some(conditions) = self.set.pointer("/status/conditions") {
            status["conditions"] = conditions.clone();
        }
        status
    }
}
