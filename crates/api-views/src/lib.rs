//! Typed views of API objects, such as `pod.spec().node_name()`. A wrong field name does not compile (ADR 109).
//!
//! A view is the JSON value itself under another type, so making one copies and validates nothing, and unknown fields
//! survive. As in Kubernetes, an absent field reads as zero or empty. The accessors that end in `_opt` return `None`
//! instead. The core types also have `set_` and `_mut` accessors. [`Typed::as_value`] is for code that handles any kind.

mod read;
mod taints;
mod typed;
mod write;

use api_json::support::ToValue;
use api_json::{Map, Value};
pub use taints::{TaintRef, TolerationRef};
pub use typed::Typed;

include!(concat!(env!("OUT_DIR"), "/views.rs"));

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn reads_fields_of_each_shape() {
        let pod = Pod::from(json!({
            "spec": { "hostPID": true, "priority": 0, "nodeSelector": { "a": "b" }, "containers": [{ "args": ["x"] }] },
            "status": { "podIPs": [{ "ip": "10.0.0.1" }], "conditions": [{ "type": "Ready" }] },
        }));
        let spec = pod.spec();
        let status = pod.status();

        assert_eq!((spec.host_pid(), spec.priority_opt(), spec.node_selector().len()), (true, Some(0), 1));
        assert_eq!(spec.containers()[0].args(), [json!("x")]);
        assert_eq!((status.pod_ips()[0].ip(), status.conditions()[0].type_()), ("10.0.0.1", "Ready"));
    }

    #[test]
    fn changes_create_parents_and_keep_unknown_fields() {
        let mut pod = Pod::from(json!({ "spec": { "containers": [{ "unknown": 1 }] } }));

        pod.status_mut().set_phase("Running");
        pod.spec_mut().containers_mut()[0].set_name("app");
        assert!(pod.spec_mut().volumes_mut().is_empty());

        let spec = json!({ "containers": [{ "name": "app", "unknown": 1 }] });
        assert_eq!(pod.to_value(), json!({ "spec": spec, "status": { "phase": "Running" } }));
    }

    #[test]
    fn absent_null_and_mistyped_fields_read_as_empty() {
        let fields =
            |value: Value| json!({ "nodeName": value, "priority": value, "affinity": value, "volumes": value });
        for spec in [Value::Null, json!("text"), json!({}), fields(Value::Null), fields(json!(true))] {
            let spec = PodSpec::of(&spec);
            assert_eq!((spec.node_name(), spec.priority(), spec.volumes().len()), ("", 0, 0));
            assert_eq!((spec.node_name_opt(), spec.priority_opt(), spec.affinity_opt()), (None, None, None));
            assert!(spec.affinity().node_affinity().is_null() && spec.node_selector().is_empty());
        }
    }
}
