//! The Service that gives a Gateway its dedicated addresses. See <https://gateway-api.sigs.k8s.io/geps/gep-1762/>.
//!
//! It has type LoadBalancer, so its addresses are allocated and announced like any others. It has no endpoints. Each
//! data plane recognizes its label and sends its traffic to the local proxy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::read::{items, text};
use api::meta;
use api_json::{Value, json};

use super::listener::{Fault, protocol};
use super::{GROUP, class};
use crate::source::Name;

/// The label that marks a Gateway's Service.
pub const LABEL: &str = "mesh.dev/gateway";

/// The annotation that requests specific load balancer addresses.
pub const REQUESTED_IPS: &str = "metallb.io/loadBalancerIPs";

/// Maximum length of a Service name and of a label value.
const NAME_MAX: usize = 63;

/// Length of the UID suffix that prevents collisions with users' Services.
const UID_PART: usize = 8;

/// Returns the name of a Gateway's Service.
#[must_use]
pub fn name(gateway: &Value) -> Name {
    Name::new(meta::namespace(gateway), &owned_name("gateway", gateway))
}

/// Returns the name of the Service that holds the addresses of `owner`.
#[must_use]
pub fn owned_name(prefix: &str, owner: &Value) -> String {
    let start = format!("{prefix}-{}", meta::name(owner).replace('.', "-"));
    let uid = meta::uid(owner);

    format!("{start:.*}-{uid:.UID_PART$}", NAME_MAX - UID_PART - 1)
}

/// Returns the desired Service for a Gateway of this class, without its `loadBalancerClass`. Returns `None` if the
/// Gateway needs none.
#[must_use]
pub fn desired(gateway: &Value, class: &Value) -> Option<Value> {
    let listeners = items(gateway, "/spec/listeners").iter().filter(|one| protocol(one).is_some());
    let ports: BTreeSet<u64> = listeners.filter_map(|one| one.get("port")?.as_u64()).collect();
    let port = |port: &u64| json!({ "name": format!("tcp-{port}"), "port": port, "protocol": "TCP" });
    let spec = json!({
        "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ipFamilyPolicy": "PreferDualStack",
        "ports": ports.iter().map(port).collect::<Vec<_>>(),
    });
    (class::is_dedicated(class) && !ports.is_empty()).then(|| json!({ "metadata": metadata(gateway), "spec": spec }))
}

fn metadata(gateway: &Value) -> Value {
    let given =
        |pointer: &str| gateway.pointer(pointer).filter(|all| all.is_object()).cloned().unwrap_or_else(|| json!({}));
    let (mut labels, mut annotations) =
        (given("/spec/infrastructure/labels"), given("/spec/infrastructure/annotations"));
    labels[LABEL] = "".into();
    if meta::name(gateway).len() <= NAME_MAX {
        labels[format!("{GROUP}/gateway-name")] = meta::name(gateway).into();
    }
    let ips: Vec<String> = requested_ips(gateway).map(|ip| ip.to_string()).collect();
    if !ips.is_empty() {
        annotations[REQUESTED_IPS] = ips.join(",").into();
    }
    let owner = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": meta::name(gateway), "uid": meta::uid(gateway),
        "controller": true,
    });
    json!({ "name": name(gateway).name, "labels": labels, "annotations": annotations, "ownerReferences": [owner] })
}

fn requested_ips(gateway: &Value) -> impl Iterator<Item = IpAddr> {
    items(gateway, "/spec/addresses").iter().filter_map(|one| text(one, "/value").parse().ok())
}

/// Returns a fault if the Gateway requests an unsupported address type.
pub(super) fn unsupported(gateway: &Value) -> Option<Fault> {
    let mut kinds = items(gateway, "/spec/addresses").iter().map(|one| text(one, "/type"));
    let other = kinds.find(|kind| !["", "IPAddress"].contains(kind))?;
    Some(("UnsupportedAddress", format!("addresses of type {other} are not supported: use IPAddress")))
}

/// The addresses that a Gateway has through its Service.
#[derive(Debug)]
pub(super) struct Addresses {
    /// The load balancer addresses.
    pub(super) outside: Vec<IpAddr>,
    /// The cluster IPs.
    pub(super) inside: Vec<IpAddr>,
    /// Set if they are not the requested addresses.
    pub(super) problem: Option<Fault>,
}

impl Addresses {
    pub(super) fn of(gateway: &Value, service: &Value) -> Self {
        let points = items(service, "/status/loadBalancer/ingress").iter();
        let outside: Vec<IpAddr> = points.filter_map(|one| text(one, "/ip").parse().ok()).collect();
        let inside = items(service, "/spec/clusterIPs").iter().filter_map(|ip| ip.as_str()?.parse().ok()).collect();
        // The load balancer reports allocation failures in a condition.
        let failure = items(service, "/status/conditions").iter().find(|one| text(one, "/status") == "False");
        let why = failure.map(|one| text(one, "/message").to_owned());
        let lacking = match (requested_ips(gateway).find(|ip| !outside.contains(ip)), why) {
            (Some(_), Some(why)) => Some(("AddressNotUsable", why)),
            (Some(ip), None) if !outside.is_empty() => Some((
                "AddressNotUsable",
                format!("{ip} was not assigned: request at most one address per IP family, from a pool"),
            )),
            (_, why) if outside.is_empty() => {
                let waits = || format!("Service {} has no address yet", name(gateway).name);
                Some(("AddressNotAssigned", why.unwrap_or_else(waits)))
            }
            _ => None,
        };
        Self { outside, inside, problem: lacking }
    }
}
