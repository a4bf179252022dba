//! Service defaults that depend on other fields.

use api_json::{Map, Value, json};

use super::fields::{is_external, service_type};
use crate::kinds::read::{items, text};

/// Default timeout of `ClientIP` session affinity.
const AFFINITY_SECONDS: i64 = 10_800;

/// Applies the defaults.
pub(super) fn default(service: &mut Value) {
    let Some(spec) = service.get_mut("spec").and_then(Value::as_object_mut) else { return };
    set_default(spec, "sessionAffinity", "None");
    affinity(spec);
    set_default(spec, "type", "ClusterIP");
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        port_defaults(port);
    }

    let external = is_external(service);
    let type_name = service_type(service).to_owned();
    let Some(spec) = service.get_mut("spec").and_then(Value::as_object_mut) else { return };

    if external {
        set_default(spec, "externalTrafficPolicy", "Cluster");
    }

    if matches!(type_name.as_str(), "ClusterIP" | "NodePort" | "LoadBalancer") {
        spec.entry("internalTrafficPolicy").or_insert_with(|| "Cluster".into());
    }

    // An invalid value is left for validation to reject.
    if type_name == "ExternalName"
        && spec.get("internalTrafficPolicy").is_some_and(|policy| policy == "Cluster" || policy == "Local")
    {
        spec.remove("internalTrafficPolicy");
    }

    if type_name == "LoadBalancer" {
        set_default(spec, "allocateLoadBalancerNodePorts", true);
        ingress_modes(service);
    }
}

fn set_default(fields: &mut Map, name: &str, value: impl Into<Value>) {
    if fields.get(name).is_none_or(|existing| existing.is_null() || existing == "") {
        fields.insert(name, value.into());
    }
}

fn affinity(spec: &mut Map) {
    match spec.get("sessionAffinity").and_then(Value::as_str) {
        Some("None") => _ = spec.remove("sessionAffinityConfig"),
        Some("ClientIP") => {
            let timeout =
                spec.get("sessionAffinityConfig").and_then(|config| config.pointer("/clientIP/timeoutSeconds"));
            if timeout.is_none_or(Value::is_null) {
                spec.insert("sessionAffinityConfig", json!({ "clientIP": { "timeoutSeconds": AFFINITY_SECONDS } }));
            }
        }
        _ => {}
    }
}

/// Defaults the protocol to TCP and `targetPort` to `port`.
fn port_defaults(port: &mut Value) {
    let number = port.get("port").cloned();
    let Some(port) = port.as_object_mut() else { return };
    set_default(port, "protocol", "TCP");

    let target = port.get("targetPort");
    let unset = target.is_none_or(|target| target.is_null() || *target == 0 || target == "");
    if let Some(number) = number.filter(|_| unset) {
        port.insert("targetPort", number);
    }
}

/// Defaults `ipMode` to `VIP` for load balancer ingress points that have an IP.
fn ingress_modes(service: &mut Value) {
    if items(service, "/status/loadBalancer/ingress").is_empty() {
        return;
    }
    let ingress = service.pointer_mut("/status/loadBalancer/ingress").and_then(Value::as_array_mut);
    for point in ingress.into_iter().flatten().filter(|point| !text(point, "/ip").is_empty()) {
        if let Some(point) = point.as_object_mut() {
            set_default(point, "ipMode", "VIP");
        }
    }
}
