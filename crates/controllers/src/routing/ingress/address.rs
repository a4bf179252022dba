//! Gives a dedicated IngressClass its address, through a LoadBalancer Service like that of a Gateway.

use std::net::IpAddr;

use api::kinds::ingress_class::INGRESS_CLASS;
use api::meta;
use api_json::{Value, json};
use api_views::{ConfigMap, IngressClass};
use auth::exposure::PUBLIC;
use ingress_core::Name;
use ingress_core::classes::ClassOwner;
use ingress_core::gateway::service::{LABEL, REQUESTED_IPS, owned_name};
use ingress_core::ingress::PORTS;
use membership_core::reachability::is_private;

use super::NAMESPACE;
use crate::load_balancer::settings::{self, Range, Settings};
use crate::resource_ext::ResourceExt;
use crate::{Action, View, gateway};

/// The start of the name of each class's Service.
const SERVICE_PREFIX: &str = "ingress";

/// The annotations of a class that its Service gets too.
const COPIED_ANNOTATIONS: [&str; 2] = [REQUESTED_IPS, "metallb.io/allow-shared-ip"];

/// The addresses that a class may get. Left to itself, a load balancer without a pool would assign those of all nodes.
struct AllowedAddresses {
    requested: Vec<IpAddr>,
    pool: Vec<Range>,
}

impl AllowedAddresses {
    fn of(view: &dyn View, class: &IngressClass) -> Self {
        let requested = class.annotation(REQUESTED_IPS).unwrap_or_default();

        Self {
            requested: requested.split(',').filter_map(|ip| ip.trim().parse().ok()).collect(),
            pool: load_balancer_settings(view).pool(NAMESPACE).unwrap_or_default(),
        }
    }

    fn is_empty(&self) -> bool {
        self.requested.is_empty() && self.pool.is_empty()
    }

    fn contains(&self, ip: IpAddr) -> bool {
        if self.requested.is_empty() {
            return self.pool.iter().any(|range| range.contains(ip));
        }

        self.requested.contains(&ip)
    }
}

fn load_balancer_settings(view: &dyn View) -> Settings {
    let config = view.config_maps().get(NAMESPACE, settings::NAME);
    Settings::read(config.as_ref().map(ConfigMap::as_value))
}

/// Returns whether a Service of this name may belong to a class.
#[must_use]
pub fn is_class_service(namespace: &str, name: &str) -> bool {
    namespace == NAMESPACE && name.starts_with(SERVICE_PREFIX)
}

/// Returns the addresses of a dedicated class. There are none while the address is pending.
#[must_use]
pub fn class_addresses(view: &dyn View, class: &IngressClass) -> Vec<IpAddr> {
    let Some(service) = view.services().get(NAMESPACE, &owned_name(SERVICE_PREFIX, class.as_value())) else {
        return Vec::new();
    };
    let allowed = AllowedAddresses::of(view, class);

    let assigned = service.status().load_balancer().ingress().iter().filter_map(|point| point.ip().parse().ok());
    assigned.filter(|ip| allowed.contains(*ip)).collect()
}

/// Adds the LAN addresses at which nodes behind a NAT also serve a load balancer that has a node's public address.
#[must_use]
pub fn with_aliases(view: &dyn View, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    if addresses.iter().any(|ip| !is_private(*ip) && is_node_address(view, *ip)) {
        addresses.extend(view.cluster().lan_addresses.values().flatten());
    }

    addresses
}

/// Returns whether an address is a node's, rather than one from a pool.
pub(super) fn is_node_address(view: &dyn View, ip: IpAddr) -> bool {
    view.nodes().list("").any(|node| node.status().addresses().iter().any(|entry| entry.address().parse() == Ok(ip)))
        || view.cluster().lan_addresses.values().any(|addresses| addresses.contains(&ip))
}

/// Explains why a class cannot get an address. Returns `None` if it has one, or is about to get one.
pub(super) fn pending_reason(view: &dyn View, class: &IngressClass) -> Option<String> {
    let cause = if load_balancer_settings(view).enabled == Some(false) {
        format!("the load balancer is disabled in ConfigMap {NAMESPACE}/{}", settings::NAME)
    } else if AllowedAddresses::of(view, class).is_empty() {
        format!(
            "set pools in ConfigMap {NAMESPACE}/{}, or name a node's address in its annotation {REQUESTED_IPS}",
            settings::NAME
        )
    } else {
        let service = view.services().get(NAMESPACE, &owned_name(SERVICE_PREFIX, class.as_value()))?;
        let failure = service.status().conditions().iter().find(|condition| condition.status() == "False")?;
        failure.message().to_owned()
    };

    Some(format!("not served: IngressClass {} has no address: {cause}", class.name()))
}

/// Returns the write that the Service of a class needs, if any.
pub(super) fn sync_service(view: &dyn View, class: &IngressClass) -> Option<Action> {
    if ClassOwner::of(class) != ClassOwner::Dedicated {
        return None;
    }

    let name = Name::new(NAMESPACE, &owned_name(SERVICE_PREFIX, class.as_value()));
    let allowed = AllowedAddresses::of(view, class);
    let desired = (!allowed.is_empty()).then(|| desired_service(class, &name, &allowed.requested));
    gateway::service::sync_owned(view, class.as_value(), name, desired)
}

fn desired_service(class: &IngressClass, name: &Name, requested: &[IpAddr]) -> Value {
    let mut labels = json!({ LABEL: "" });
    if requested.iter().any(|ip| !is_private(*ip)) {
        labels[PUBLIC] = "true".into();
    }

    let mut annotations = json!({});
    for (key, value) in meta::annotations(class.as_value()).filter(|(key, _)| COPIED_ANNOTATIONS.contains(key)) {
        annotations[key] = value.into();
    }

    let owner = json!({
        "apiVersion": INGRESS_CLASS.api_version(),
        "kind": INGRESS_CLASS.kind(),
        "name": class.name(),
        "uid": class.uid(),
        "controller": true,
    });
    let ports = PORTS.map(|port| json!({ "name": format!("tcp-{port}"), "port": port, "protocol": "TCP" }));

    json!({
        "metadata": {
            "name": name.name,
            "labels": labels,
            "annotations": annotations,
            "ownerReferences": [owner],
        },
        "spec": {
            "type": "LoadBalancer",
            "allocateLoadBalancerNodePorts": false,
            "ipFamilyPolicy": "PreferDualStack",
            "ports": ports.to_vec(),
        },
    })
}
