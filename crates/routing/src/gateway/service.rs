//! The Service by which a Gateway has addresses of its own. Main function: [`wanted`]. Spec:
//! <https://gateway-api.sigs.k8s.io/geps/gep-1762/>.
//!
//! It is of type LoadBalancer, so that addresses are allocated and announced as all others. It has no endpoints: by its label every data
//! plane leads it to the node's own proxy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::read::{items, text};
use api::meta;
use serde_json::{Value, json};

use super::listener::{Fault, protocol};
use super::{GROUP, class};
use crate::source::Name;

/// Marks such a Service.
pub const LABEL: &str = "mesh.dev/gateway";

/// Asks the load balancer for certain addresses.
const ASKED: &str = "metallb.io/loadBalancerIPs";

/// Longest name of a Service, and longest value of a label.
const NAME_MAX: usize = 63;

/// So much of a Gateway's UID keeps its Service apart from those of users.
const UID_PART: usize = 8;

/// The name of a Gateway's Service.
#[must_use]
pub fn name(gateway: &Value) -> Name {
    let words = format!("gateway-{}", meta::name(gateway).replace('.', "-"));
    let uid = meta::uid(gateway);
    let name = format!("{words:.*}-{uid:.UID_PART$}", NAME_MAX - UID_PART - 1);
    Name::new(meta::namespace(gateway), &name)
}

/// The Service that a Gateway of this class is to have, but for its load balancer's class; `None` where it needs none.
#[must_use]
pub fn wanted(gateway: &Value, class: &Value) -> Option<Value> {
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
    let asked: Vec<String> = asked(gateway).map(|ip| ip.to_string()).collect();
    if !asked.is_empty() {
        annotations[ASKED] = asked.join(",").into();
    }
    let owner = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": meta::name(gateway), "uid": meta::uid(gateway),
        "controller": true,
    });
    json!({ "name": name(gateway).name, "labels": labels, "annotations": annotations, "ownerReferences": [owner] })
}

fn asked(gateway: &Value) -> impl Iterator<Item = IpAddr> {
    items(gateway, "/spec/addresses").iter().filter_map(|one| text(one, "/value").parse().ok())
}

/// Why a Gateway is not accepted for the addresses that it asks for.
pub(super) fn unsupported(gateway: &Value) -> Option<Fault> {
    let mut kinds = items(gateway, "/spec/addresses").iter().map(|one| text(one, "/type"));
    let other = kinds.find(|kind| !["", "IPAddress"].contains(kind))?;
    Some(("UnsupportedAddress", format!("addresses of type {other} are not given here: ask for an IPAddress")))
}

/// What a Gateway has by its Service.
#[derive(Debug)]
pub(super) struct Addresses {
    /// Those of the load balancer.
    pub(super) outside: Vec<IpAddr>,
    /// Those for pods.
    pub(super) inside: Vec<IpAddr>,
    /// Why they are not those that it wants.
    pub(super) lacking: Option<Fault>,
}

impl Addresses {
    pub(super) fn of(gateway: &Value, service: &Value) -> Self {
        let points = items(service, "/status/loadBalancer/ingress").iter();
        let outside: Vec<IpAddr> = points.filter_map(|one| text(one, "/ip").parse().ok()).collect();
        let inside = items(service, "/spec/clusterIPs").iter().filter_map(|ip| ip.as_str()?.parse().ok()).collect();
        // The load balancer tells by a condition why it gives none.
        let refusal = items(service, "/status/conditions").iter().find(|one| text(one, "/status") == "False");
        let why = refusal.map(|one| text(one, "/message").to_owned());
        let lacking = match (asked(gateway).find(|ip| !outside.contains(ip)), why) {
            (Some(_), Some(why)) => Some(("AddressNotUsable", why)),
            (Some(ip), None) if !outside.is_empty() => {
                Some(("AddressNotUsable", format!("{ip} was not given: ask for one address of each family, of a pool")))
            }
            (_, why) if outside.is_empty() => {
                let waits = || format!("Service {} has no address yet", name(gateway).name);
                Some(("AddressNotAssigned", why.unwrap_or_else(waits)))
            }
            _ => None,
        };
        Self { outside, inside, lacking }
    }
}
