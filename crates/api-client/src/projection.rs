//! Filters watched objects down to the fields that a node component needs.
//!
//! With network policies, every node watches all pods, but the rest of a pod (such as its environment values) is only
//! for the node that runs it. Every node also watches all EndpointSlices, half of which (ownership and pod names) a
//! proxy does not need. No component reads managed fields.

use api_json::{Map, Value};

use super::wire::ApiIdentity;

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
pub(super) fn project(identity: ApiIdentity, mut object: Value) -> Value {
    let is_policy = object.get("kind").is_some_and(|kind| kind == "NetworkPolicy");
    match identity {
        ApiIdentity::Policies if !is_policy => keep(&mut object, FOR_POLICIES),
        ApiIdentity::Proxy => trim_for_proxy(&mut object),
        ApiIdentity::Policies | ApiIdentity::Kubelet => api::meta::set(&mut object, "managedFields", None),
    }
    object
}

/// Removes what the service proxy does not need.
fn trim_for_proxy(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata") {
        keep(metadata, METADATA.1);
    }

    for endpoint in object.get_mut("endpoints").and_then(Value::as_array_mut).into_iter().flatten() {
        endpoint.as_object_mut().map(|endpoint| endpoint.remove("targetRef"));
    }
}

/// Removes everything except `fields` from an object, or from each item of a list.
fn keep(value: &mut Value, fields: &[Field]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| keep(item, fields)),
        Value::Object(object) if !fields.is_empty() => {
            let mut filtered = Map::new();
            for Field(name, parts) in fields {
                if let Some(mut part) = object.remove(name) {
                    keep(&mut part, parts);
                    filtered.insert(*name, part);
                }
            }
            *object = filtered;
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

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
        assert_eq!(project(ApiIdentity::Policies, pod.clone()), expect);
        assert_eq!(project(ApiIdentity::Kubelet, pod.clone()), pod);
        let policy = json!({ "kind": "NetworkPolicy", "metadata": {}, "spec": { "podSelector": {} } });
        assert_eq!(project(ApiIdentity::Policies, policy.clone()), policy);
    }

    #[test]
    fn proxy_sees_endpoints_without_target_refs() {
        let endpoint = json!({ "addresses": ["10.42.0.2"], "conditions": { "ready": true }, "nodeName": "n1" });
        let slice =
            |endpoint: &Value| json!({ "kind": "EndpointSlice", "metadata": { "name": "a" }, "endpoints": [endpoint] });
        let mut stored = slice(&endpoint);
        stored["endpoints"][0]["targetRef"] = json!({ "kind": "Pod", "name": "a-1" });
        (stored["metadata"]["managedFields"], stored["metadata"]["annotations"]) = (json!([{}]), json!({ "a": "b" }));
        assert_eq!(project(ApiIdentity::Proxy, stored.clone()), slice(&endpoint));
        assert_eq!(
            project(ApiIdentity::Kubelet, stored)["metadata"],
            json!({ "name": "a", "annotations": { "a": "b" } })
        );
    }
}
