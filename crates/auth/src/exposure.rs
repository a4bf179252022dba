//! The marks that limit where an object may receive or send traffic (ADR 132).
//!
//! Admission sets them, because only it knows the author. An object without a mark has no limit, so the objects of
//! earlier releases keep working.

use api::meta;
use api_json::Value;

/// The annotation on an object whose addresses, ports or targets a tenant chose.
pub const RESTRICTED: &str = "mesh.dev/restricted";

/// The label that says whether a Service is served on the nodes' public addresses. It is not an annotation, because
/// nodes do not receive the annotations of Services.
pub const PUBLIC: &str = "mesh.dev/public";

/// The ports of Ingresses. They count for UDP too, which HTTP/3 uses.
pub const INGRESS_PORTS: [i64; 2] = [80, 443];

/// The prefixes of the Service annotations of MetalLB, kube-vip and Cilium. Some of them choose an address.
const LOAD_BALANCER_PREFIXES: [&str; 4] = ["metallb.", "kube-vip.io/", "lbipam.cilium.io/", "io.cilium/lb-ipam-"];

/// Returns whether a Service's annotation is addressed to a load balancer.
#[must_use]
pub fn is_load_balancer_annotation(key: &str) -> bool {
    LOAD_BALANCER_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns whether controllers must act on the object with no more than a tenant's authority.
#[must_use]
pub fn is_restricted(object: &Value) -> bool {
    meta::annotation(object, RESTRICTED).is_some()
}

/// Returns whether a Service must stay off the nodes' public addresses.
#[must_use]
pub fn is_private(service: &Value) -> bool {
    meta::label(service, PUBLIC).is_some_and(|value| value != "true")
}

/// Returns the message that tells a user how to publish a private Service.
#[must_use]
pub fn how_to_publish(service: &Value) -> String {
    format!(
        "this Service is not served on the nodes' public addresses; to publish it, run `kubectl label service -n {} {} \
         {PUBLIC}=true --overwrite`",
        meta::namespace(service),
        meta::name(service),
    )
}
