//! Stands in for the scheduler and the kubelets. A pod's image and annotations decide what happens to it.
//!
//! | Pod | Behaviour |
//! |---|---|
//! | Image `pending` | Is not scheduled |
//! | Image `unready`, or annotation `unready` | Runs, but is not ready |
//! | Annotation `exit: CODE` | Succeeds or fails |
//! | Annotation `linger` | Keeps running after its deletion |

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::snapshot::mask_generated;
use crate::json::{items, text};
use crate::seed::case_rng;
use crate::server::{JSON, Request, STRATEGIC_PATCH};

/// The node of pods that name none. It is in `shared.yaml`.
const DEFAULT_NODE: &str = "east";

/// The time of every event, so that no minimum age or backoff has to be waited for.
const LONG_AGO: &str = "2001-01-01T00:00:00Z";

/// The exit code of a container that is stopped.
const KILLED: i64 = 137;

const POD_NETWORK: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 0);

/// Returns the next write for a pod, if it needs one. The write fails if the pod has been replaced.
pub(super) fn next_write(pod: &Value) -> Option<Request> {
    let metadata = &pod["metadata"];
    let path = format!("/api/v1/namespaces/{}/pods/{}", text(&metadata["namespace"]), text(&metadata["name"]));
    let is_stopping = metadata["deletionTimestamp"].is_string() && metadata["annotations"]["linger"].is_null();

    if pod["spec"]["nodeName"].is_null() {
        let is_schedulable = pod["spec"]["containers"][0]["image"] != "pending" && !is_stopping;
        return is_schedulable.then(|| Request::write("POST", &format!("{path}/binding"), JSON, &binding(pod)));
    }

    if ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"])) {
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}});
        let is_removable = is_stopping && metadata["deletionGracePeriodSeconds"] != 0;
        return is_removable.then(|| Request::write("DELETE", &path, JSON, &options));
    }

    let was_ready =
        items(&pod["status"]["conditions"]).iter().any(|one| one["type"] == "Ready" && one["status"] == "True");
    let mut status = status(pod, is_stopping);
    if pod["status"]["phase"] == status["phase"] && was_ready == (status["conditions"][0]["status"] == "True") {
        return None;
    }

    // The reference keeps a finished pod in its endpoints, unless its readiness or its address changes too.
    if status["phase"] != "Running" && !was_ready {
        status["podIP"] = Value::Null;
        status["podIPs"] = Value::Null;
    }

    let patch = json!({"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": status});
    Some(Request::write("PATCH", &format!("{path}/status"), STRATEGIC_PATCH, &patch))
}

fn binding(pod: &Value) -> Value {
    // A DaemonSet names the node in the pod's affinity.
    let required = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let node = required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0].as_str().unwrap_or(DEFAULT_NODE);

    let metadata = json!({"name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"]});
    json!({"apiVersion": "v1", "kind": "Binding", "metadata": metadata, "target": {"kind": "Node", "name": node}})
}

fn status(pod: &Value, is_stopping: bool) -> Value {
    let annotations = &pod["metadata"]["annotations"];
    let container = &pod["spec"]["containers"][0];
    let exit_code = text(&annotations["exit"]).parse().ok().or(is_stopping.then_some(KILLED));
    let is_ready = exit_code.is_none() && container["image"] != "unready" && annotations["unready"].is_null();

    let phase = match exit_code {
        None => "Running",
        Some(0) => "Succeeded",
        Some(_) => "Failed",
    };
    let state = match exit_code {
        None => json!({"running": {"startedAt": LONG_AGO}}),
        Some(code) => json!({"terminated": {"exitCode": code, "startedAt": LONG_AGO, "finishedAt": LONG_AGO}}),
    };

    // Both sides must choose the same address, so pods with a generated name share one.
    let host = case_rng(0, &mask_generated(text(&pod["metadata"]["name"]))).below(u16::MAX.into());
    let address = Ipv4Addr::from_bits(POD_NETWORK.to_bits() + u32::try_from(host).unwrap_or_default());

    json!({
        "phase": phase,
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [
            {"type": "Ready", "status": if is_ready { "True" } else { "False" }, "lastTransitionTime": LONG_AGO},
        ],
        "containerStatuses": [
            {"name": container["name"], "image": container["image"], "ready": is_ready, "state": state},
        ],
    })
}
