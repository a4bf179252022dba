//! Keeps the cluster addresses and node ports of Services where the target has them free.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use api::kinds::read::items;
use api_json::{Value, json};
use api_views::Service;
use ipnet::IpNet;

use crate::draft::Draft;
use crate::object::{ObjectId, built_in_kind};

/// The API does not publish the range that the target uses.
const DEFAULT_NODE_PORTS: RangeInclusive<i64> = 30000..=32767;

pub(crate) fn keep_addresses(draft: &mut Draft<'_>) {
    let ranges = draft.target.list("ServiceCIDR").into_iter().flat_map(|range| items(range, "/spec/cidrs"));
    let ranges: Vec<IpNet> = ranges.filter_map(|range| range.as_str()?.parse().ok()).collect();

    let mut taken_addresses = BTreeSet::new();
    let mut taken_ports = BTreeMap::new();
    for service in draft.target.list("Service") {
        taken_addresses.extend(cluster_addresses(service));
        taken_ports.extend(node_ports(service).map(|port| (port, ObjectId::of(service))));
    }

    let mut out_of_range = Vec::new();
    for service in draft.moving("Service") {
        if draft.imported(service).is_some() {
            continue;
        }

        for port in node_ports(service) {
            if let Some(holder) = taken_ports.get(&port) {
                let message = format!("{holder} has its node port {port} in the target; change one of them");
                draft.findings.block(service, message);
            } else if !DEFAULT_NODE_PORTS.contains(&port) {
                draft
                    .findings
                    .warn(service, format!("is rejected unless the setting serviceNodePorts includes {port}"));
            }
        }

        let addresses = cluster_addresses(service);
        let mut kept = addresses.clone();
        kept.retain(|address| ranges.iter().any(|range| range.contains(address)));
        if kept.len() < addresses.len() {
            out_of_range.push(service);
        }

        if let Some(address) = kept.iter().find(|address| taken_addresses.contains(*address)) {
            draft.findings.warn(service, format!("gets a new cluster address, because the target uses {address}"));
            kept.clear();
        }

        if kept != addresses {
            let first = kept.first().map(IpAddr::to_string);
            draft.patch(service, json!({ "spec": { "clusterIP": first, "clusterIPs": null, "ipFamilies": null } }));
        }

        let is_dual_stack = ranges.iter().any(|range| range.addr().is_ipv4() != ranges[0].addr().is_ipv4());
        if !is_dual_stack
            && !addresses.is_empty()
            && Service::of(service).spec().ip_family_policy() == "RequireDualStack"
        {
            draft.findings.block(service, "requires dual-stack; enable that first (see docs/networking/dual-stack.md)");
        }
    }

    // With different ranges, this concerns every Service.
    if let Some(first) = out_of_range.first() {
        let message = format!(
            "gets a new cluster address, like every Service outside the target's ranges ({} in all); to keep the \
             addresses, first create a ServiceCIDR with the source's range",
            out_of_range.len()
        );
        draft.findings.warn(first, message);
    }
}

fn cluster_addresses(service: &Value) -> Vec<IpAddr> {
    items(service, "/spec/clusterIPs").iter().filter_map(|address| address.as_str()?.parse().ok()).collect()
}

fn node_ports(service: &Value) -> impl Iterator<Item = i64> {
    let spec = Service::of(service).spec();
    spec.ports().iter().map(|port| port.node_port()).chain([spec.health_check_node_port()]).filter(|port| *port != 0)
}

pub(crate) fn is_load_balancer(object: &Value) -> bool {
    built_in_kind(object) == "Service" && Service::of(object).spec().type_() == "LoadBalancer"
}
