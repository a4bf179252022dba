//! Accessors for Service fields, shared by validation, allocation and controllers.

use api_json::Value;

use crate::kinds::read::{items, text};

/// Value of `clusterIP` of a headless Service.
pub const HEADLESS: &str = "None";

/// Returns `spec.type`.
#[must_use]
pub fn service_type(service: &Value) -> &str {
    text(service, "/spec/type")
}

/// Returns the cluster IPs, which are `["None"]` for a headless Service.
#[must_use]
pub fn cluster_ips(service: &Value) -> Vec<&str> {
    strings(service, "/spec/clusterIPs")
}

/// Returns the IP families, primary first.
#[must_use]
pub fn families(service: &Value) -> Vec<&str> {
    strings(service, "/spec/ipFamilies")
}

/// Returns the strings of the list at a JSON pointer.
#[must_use]
pub fn strings<'a>(object: &'a Value, pointer: &str) -> Vec<&'a str> {
    items(object, pointer).iter().filter_map(Value::as_str).collect()
}

/// Returns whether the Service is headless.
#[must_use]
pub fn is_headless(service: &Value) -> bool {
    cluster_ips(service) == [HEADLESS]
}

/// Returns whether the Service has a non-empty selector.
#[must_use]
pub fn has_selector(service: &Value) -> bool {
    service.pointer("/spec/selector").and_then(Value::as_object).is_some_and(|selector| !selector.is_empty())
}

/// Returns whether the Service's type uses `clusterIP`, even if that is `None`.
#[must_use]
pub fn needs_cluster_ip(service: &Value) -> bool {
    service_type(service) != "ExternalName"
}

/// Returns whether the Service's type uses node ports.
#[must_use]
pub fn needs_node_ports(service: &Value) -> bool {
    matches!(service_type(service), "NodePort" | "LoadBalancer")
}

/// Returns whether a node port is allocated for each port of the Service.
#[must_use]
pub fn allocates_node_ports(service: &Value) -> bool {
    match service_type(service) {
        "NodePort" => true,
        "LoadBalancer" => service.pointer("/spec/allocateLoadBalancerNodePorts") != Some(&Value::Bool(false)),
        _ => false,
    }
}

/// Returns whether the Service needs a health check node port.
#[must_use]
pub fn needs_health_check(service: &Value) -> bool {
    service_type(service) == "LoadBalancer" && text(service, "/spec/externalTrafficPolicy") == "Local"
}

/// Returns whether the Service is accessible from outside the cluster.
#[must_use]
pub fn is_external(service: &Value) -> bool {
    needs_node_ports(service)
        || (service_type(service) == "ClusterIP" && !items(service, "/spec/externalIPs").is_empty())
}

/// Returns `spec.ports`.
#[must_use]
pub fn ports(service: &Value) -> &[Value] {
    items(service, "/spec/ports")
}

/// Returns an integer field of a port or spec, or 0 if it is absent.
#[must_use]
pub fn number(object: &Value, field: &str) -> i64 {
    object.get(field).and_then(Value::as_i64).unwrap_or_default()
}

/// Returns `spec.healthCheckNodePort`, or 0 if it is unset.
#[must_use]
pub fn health_check_port(service: &Value) -> i64 {
    service.get("spec").map_or(0, |spec| number(spec, "healthCheckNodePort"))
}
