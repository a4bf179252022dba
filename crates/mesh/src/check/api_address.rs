//! The `api address` check: whether clients can use the stable address that new kubeconfigs name.

use std::net::IpAddr;

use actors::Node;
use ipnet::IpNet;
use membership_core::{Member, Role};
use node_base::handles::api_address;

use crate::admin::api_probe;
use crate::telemetry::chain;
use health_checks::diagnostics::{AddressState, StableAddress};

/// Returns `None` if the cluster has no stable address, or if this node cannot test it.
pub(super) async fn gather(node: &Node, members: &[Member]) -> Option<StableAddress> {
    // A worker has no current copy of the store.
    members.iter().find(|member| member.id == node.local.id() && member.role != Role::Worker)?;

    let view = node.store.view().await.ok()?;
    let settings = api_address::settings(&view);
    let is_assigned = api_address::assigned_ip(&view).is_some();
    drop(view);

    let address = settings.address.as_ref()?.to_string();
    let subnets = net_cluster::host::local_networks();

    let state = match settings.virtual_address() {
        Some(_) if !is_assigned => AddressState::Unassigned,
        // A probe says nothing about other machines, because this node's Service rules translate the address.
        Some(address) if !is_host_in(&subnets, address.ip()) => {
            let is_neighbour = |member: &Member| member.addresses.iter().any(|own| is_host_in(&subnets, own.ip()));

            // A member in another subnet may announce it.
            if !members.iter().all(is_neighbour) {
                return None;
            }
            AddressState::OutsideSubnets
        }
        _ => match api_probe::probe_address(node, &address).await {
            Ok(()) => AddressState::Responding,
            Err(error) => AddressState::Failing(chain(&error)),
        },
    };

    Some(StableAddress { address, state })
}

/// Returns whether a host in one of the subnets can have this address.
fn is_host_in(subnets: &[IpNet], ip: IpAddr) -> bool {
    // The range leaves out IPv4's network and broadcast addresses.
    subnets.iter().map(IpNet::hosts).any(|mut hosts| {
        let Some(first) = hosts.next() else { return false };
        let last = hosts.next_back().unwrap_or(first);
        (first..=last).contains(&ip)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_host_addresses_are_in_a_subnet() {
        let subnets = ["10.0.0.1/24", "192.0.2.7/32", "fd00::1/64"].map(|subnet| subnet.parse().unwrap());

        for (ip, expected) in [
            ("10.0.0.240", true),
            ("10.0.0.0", false),
            ("10.0.0.255", false),
            ("10.0.1.240", false),
            ("192.0.2.7", true),
            ("fd00::240", true),
            ("fd01::240", false),
        ] {
            assert_eq!(is_host_in(&subnets, ip.parse().unwrap()), expected, "{ip}");
        }
    }
}
