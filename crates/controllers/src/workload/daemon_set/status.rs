//! Computes a DaemonSet's status.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/daemon-set-v1/#DaemonSetStatus>.

use api_json::{Value, json};

use super::nodes::Daemons;
use crate::workload::{ready_since, set_count};

impl Daemons<'_> {
    pub(super) fn status(&self) -> Value {
        let mut scheduled = 0;
        let mut misscheduled = 0;
        let mut ready = 0;
        let mut updated = 0;
        let mut available = 0;
        for (node, eligibility) in &self.nodes {
            let Some(oldest) = self.on(node).first() else { continue };
            if !eligibility.should_run {
                misscheduled += 1;
                continue;
            }

            scheduled += 1;
            ready += i64::from(ready_since(oldest).is_some());
            updated += i64::from(self.is_new(oldest));
            available += i64::from(self.is_available(oldest));
        }

        let desired = self.desired_count();
        let mut status = json!({
            "desiredNumberScheduled": desired,
            "currentNumberScheduled": scheduled,
            "numberMisscheduled": misscheduled,
            "numberReady": ready,
        });
        set_count(&mut status, "observedGeneration", self.set.metadata().generation());
        set_count(&mut status, "updatedNumberScheduled", updated);
        set_count(&mut status, "numberAvailable", available);
        set_count(&mut status, "numberUnavailable", desired - available);
        set_count(&mut status, "collisionCount", self.set.status().collision_count());

        if let Some(conditions) = self.set.as_value().pointer("/status/conditions") {
            status["conditions"] = conditions.clone();
        }
        status
    }
}
