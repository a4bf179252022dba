//! Recognizes the pod updates that do not affect scheduling, as most status updates do not.

use api::condition;
use api::kinds::pod::amounts::reserved_spec;
use api::kinds::pod::is_terminal;
use api_json::Value;

use super::Pod;

impl Pod {
    /// Returns whether [`Pod::read`] is known to give the same result for two revisions of a pod.
    #[must_use]
    pub fn is_unchanged(old: &Value, new: &Value) -> bool {
        inputs(old) == inputs(new)
    }
}

/// Returns everything that [`Pod::read`] depends on, except the namespace and name.
fn inputs(object: &Value) -> impl PartialEq + '_ {
    let pod = api_views::Pod::of(object);
    let metadata = pod.metadata();
    let status = pod.status();

    (
        (metadata.uid(), metadata.labels(), metadata.deletion_timestamp(), metadata.owner_references()),
        (status.start_time(), status.nominated_node_name(), status.resource_claim_statuses()),
        (is_terminal(object), condition::of(object, "DisruptionTarget")),
        reserved_spec(object),
    )
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::PREEMPTED;

    #[test]
    fn pod_is_preempted_only_while_it_terminates_with_the_condition() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (deletion, status, expected) in [(deleted, "True", true), (deleted, "False", false), (None, "True", false)]
        {
            let old = json!({ "metadata": { "deletionTimestamp": deletion } });
            let mut new = old.clone();
            new["status"]["conditions"] =
                json!([{ "type": "DisruptionTarget", "status": status, "reason": PREEMPTED }]);

            assert_eq!(Pod::read(&new).unwrap().preempted, expected, "{new}");
            assert!(!Pod::is_unchanged(&old, &new));
        }
    }

    #[test]
    fn agrees_with_reading_both_revisions() {
        let cpu = |amount: &str| json!([{ "name": "c", "resources": { "requests": { "cpu": amount } } }]);
        let old = json!({
            "metadata": { "name": "p", "uid": "u" },
            "spec": { "nodeName": "n", "containers": cpu("1"), "resourceClaims": [{ "name": "gpu" }] },
            "status": { "phase": "Pending" },
        });
        for (part, field, value, is_unchanged) in [
            ("status", "phase", json!("Running"), true),
            ("status", "conditions", json!([{ "type": "Ready", "status": "True" }]), true),
            ("status", "containerStatuses", cpu("1"), true),
            ("metadata", "finalizers", json!(["f"]), true),
            ("status", "phase", json!("Failed"), false),
            ("status", "containerStatuses", cpu("2"), false),
            ("status", "startTime", json!("2026-01-01T00:00:00Z"), false),
            ("status", "nominatedNodeName", json!("m"), false),
            ("status", "resourceClaimStatuses", json!([{ "name": "gpu", "resourceClaimName": "c" }]), false),
            ("metadata", "uid", json!("v"), false),
            ("metadata", "labels", json!({ "a": "b" }), false),
            ("metadata", "deletionTimestamp", json!("2026-01-01T00:00:00Z"), false),
            ("metadata", "ownerReferences", json!([{ "uid": "o", "controller": true }]), false),
            ("spec", "containers", cpu("2"), false),
        ] {
            let mut new = old.clone();
            new[part][field] = value;
            let [before, after] = [&old, &new].map(|pod| format!("{:?}", Pod::read(pod).unwrap()));
            assert_eq!([Pod::is_unchanged(&old, &new), before == after], [is_unchanged; 2], "{new}");
        }
    }
}
