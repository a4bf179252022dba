//! Finds the Services that will not get the address or the port that they ask for.

use std::collections::BTreeMap;

use api::kinds::read::items;
use api::meta;
use api_json::Value;
use api_views::Service;
use controllers::load_balancer::settings::{NAME, Settings};

use crate::inventory::Inventory;
use crate::model::Findings;
use crate::object::{ObjectId, SYSTEM_NAMESPACE, built_in_kind, group};
use crate::pools::{is_node_address, requested};
use crate::services::is_load_balancer;

/// The annotations that choose one of MetalLB's pools.
const POOL_ANNOTATIONS: [&str; 2] = ["metallb.io/address-pool", "metallb.universe.tf/address-pool"];

pub(super) fn check(objects: &[Value], cluster: &Inventory<'_>, findings: &mut Findings) {
    let settings = Settings::read(cluster.named("ConfigMap", SYSTEM_NAMESPACE, NAME));
    let is_enabled = settings.enabled != Some(false);
    let is_served = |object: &Value| {
        let class = Service::of(object).spec().load_balancer_class();
        is_enabled && is_load_balancer(object) && ["", controllers::load_balancer::CLASS].contains(&class)
    };
    let is_on_nodes = |object: &Value| {
        is_served(object) && settings.pool(meta::namespace(object)).is_none() && requested(object).is_empty()
    };

    let mut port_users: BTreeMap<String, Vec<ObjectId>> = BTreeMap::new();
    for service in cluster.list("Service").into_iter().filter(|service| is_on_nodes(service)) {
        for port in ports(service) {
            port_users.entry(port).or_default().push(ObjectId::of(service));
        }
    }

    for object in objects {
        if built_in_kind(object) == "Service" && !items(object, "/spec/externalIPs").is_empty() {
            findings.warn(object, "externalIPs work only on nodes that set allowExternalIps");
        }
        if is_enabled && group(object) == "metallb.io" && meta::kind(object) == "IPAddressPool" {
            findings.warn(object, format!("Mesh reads its pools from ConfigMap {SYSTEM_NAMESPACE}/{NAME} instead"));
        }
        if is_served(object) {
            check_request(object, &settings, cluster, findings);
        }
        if is_on_nodes(object) {
            check_ports(object, &port_users, findings);
        }
    }
}

/// Reports a Service that requests an address which Mesh cannot give it, or that names a pool of MetalLB.
fn check_request(service: &Value, settings: &Settings, cluster: &Inventory<'_>, findings: &mut Findings) {
    let pool = settings.pool(meta::namespace(service));
    let addresses = requested(service);

    for &address in &addresses {
        let advice = format!("add it to the pools in ConfigMap {SYSTEM_NAMESPACE}/{NAME}");
        match &pool {
            Some(ranges) if ranges.iter().any(|range| range.contains(address)) => {}
            Some(_) => findings.fail(service, format!("stays pending, because no pool has {address}; {advice}")),
            None if is_node_address(cluster, address) => {}
            None => findings.warn(service, format!("stays pending unless a node has the address {address}; {advice}")),
        }
    }

    let named_pool = POOL_ANNOTATIONS.iter().find_map(|key| meta::annotation(service, key));
    if let Some(name) = named_pool.filter(|_| addresses.is_empty()) {
        let place = if pool.is_some() { "any address of its namespace's pools" } else { "every node's address" };
        let message = format!(
            "MetalLB's pool {name} is ignored, so the Service is exposed on {place}; request an address with \
             metallb.io/loadBalancerIPs"
        );
        findings.warn(service, message);
    }
}

fn check_ports(service: &Value, users: &BTreeMap<String, Vec<ObjectId>>, findings: &mut Findings) {
    let id = ObjectId::of(service);

    for port in ports(service) {
        if let Some(rival) = users.get(&port).into_iter().flatten().find(|user| **user != id) {
            let message = format!(
                "only one of this Service and {rival} gets port {port} on the nodes' addresses; define a pool in \
                 ConfigMap {SYSTEM_NAMESPACE}/{NAME}"
            );
            return findings.warn(service, message);
        }
    }
}

/// Returns a Service's ports, such as `53/UDP`.
fn ports(service: &Value) -> impl Iterator<Item = String> {
    let ports = Service::of(service).spec().ports().iter();
    ports.map(|port| format!("{}/{}", port.port(), port.protocol_opt().unwrap_or("TCP")))
}
