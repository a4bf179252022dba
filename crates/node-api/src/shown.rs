//! Filters watched objects down to the fields that a node component needs.
//!
//! With network policies, every node watches all pods, but the rest of a pod (such as its environment values) is only
//! for the node that runs it. Every node also watches all EndpointSlices, half of which (ownership and pod names) a
//! proxy does not need. No component reads managed fields.

use serde_json::{Map, Value};

use super::wire::Face;

/// A tree of fields to keep. A field without children is kept whole.
struct Field(&'static str, &'static [Field]);

const METADATA: Field = Field(
    "metadata",
    &[Field("name", &[]), Field("namespace", &[]), Field("labels", &[]), Field("resourceVersion", &[])],
);

const CONTAINER: &[Field] = &[Field("restartPolicy", &[]), Field("ports", &[])];

const POD_SPEC: &[Field] =
    &[Field("hostNetwork", &[]), Field("containers", CONTAINER), Field("initContainers", CONTAINER)];

/// The fields of pods and namespaces that network policy enforcement needs.
const FOR_POLICIES: &[Field] =
    &[METADATA, Field("spec", POD_SPEC), Field("status", &[Field("phase", &[]), Field("podIPs", &[])])];

/// Returns the part of an object that `identity` receives.
pub(super) fn shown(face: Face, mut object: Value) -> Value {
    let is_policy = object.get("kind").is_some_and(|kind| kind == "NetworkPolicy");
    match face {
        Face::Policies if !is_policy => keep(&mut object, FOR_POLICIES),
        Face::Proxy => spare(&mut object),
        Face::Policies | Face::Kubelet => api::meta::set(&mut object, "managedFields", None),
    }
    object
}

/// Removes what the service proxy does not need.
fn spare(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata") {
        keep(metadata, METADATA.1);
    }
    for endpoint in object.get_mut("endpoints").and_then(Value::as_array_mut).into_iter().flatten() {
        endpoint.as_object_mut().map(|endpoint| endpoint.remove("targetRef"));
    }
}

fn keep(value: &mut Value, fields: &[Field]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| keep(item, fields)),
        Value::Object(object) if !fields.is_empty() => {
            let mut kept = Map::new();
            for Field(name, parts) in fields {
                if let Some(mut part) = object.remove(*name) {
                    keep(&mut part, parts);
                    kept.insert((*name).to_owned(), part);
                }
            }
            *object = kept;
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn policy_enforcer_sees_only_needed_pod_fields() {
        let pod = json!({
            "kind": "Pod",
            "metadata": { "name": "a", "labels": { "a": "b" }, "annotations": { "secret": "x" }, "resourceVersion": "7" },
            "spec": {
                "nodeName": "n1",
                "containers": [{ "name": "c", "env": [{ "name": "KEY", "value": "secret" }], "ports": [{ "containerPort": 80 }] }],
            },
            "status": { "phase": "Running", "podIPs": [{ "ip": "10.42.0.2" }], "hostIP": "192.0.2.1" },
        });
        let expect = json!({
            "metadata": { "name": "a", "labels": { "a": "b" }, "resourceVersion": "7" },
            "spec": { "containers": [{ "ports": [{ "containerPort": 80 }] }] },
            "status": { "phase": "Running", "podIPs": [{ "ip": "10.42.0.2" }] },
        });
        assert_eq!(shown(Face::Policies, pod.clone()), expect);
        assert_eq!(shown(Face::Kubelet, pod.clone()), pod);
        let policy = json!({ "kind": "NetworkPolicy", "metadata": {}, "spec": { "podSelector": {} } });
        assert_eq!(shown(Face::Policies, policy.clone()), policy);
    }

    #[test]
    fn proxy_sees_endpoints_without_target_refs() {
        let endpoint = json!({ "addresses": ["10.42.0.2"], "conditions": { "ready": true }, "nodeName": "n1" });
        let slice =
            |endpoint: &Value| json!({ "kind": "EndpointSlice", "metadata": { "name": "a" }, "endpoints": [endpoint] });
        let mut stored = slice(&endpoint);
        stored["endpoints"][0]["targetRef"] = json!({ "kind": "Pod", "name": "a-1" });
        (stored["metadata"]["managedFields"], stored["metadata"]["annotations"]) = (json!([{}]), json!({ "a": "b" }));
        assert_eq!(shown(Face::Proxy, stored.clone()), slice(&endpoint));
        assert_eq!(shown(Face::Kubelet, stored)["metadata"], json!({ "name": "a", "annotations": { "a": "b" } }));
    }
}
