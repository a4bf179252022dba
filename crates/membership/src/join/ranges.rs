//! Rejects a joining node whose machine uses addresses in the cluster's ranges.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use membership_core::ranges::host::{self, HostNetwork, Usage};
use net_cluster::wire::JoinRejection;

/// Checks a node's `advertised` addresses, and the networks that it has `reported`.
pub(super) fn check(
    ranges: &[IpNet],
    cluster_dns: &[IpAddr],
    advertised: &[SocketAddr],
    reported: &[HostNetwork],
) -> Result<(), JoinRejection> {
    let mut networks = reported.to_vec();
    // A machine may be set up to resolve the names of Services.
    networks.retain(|network| network.usage != Usage::Resolver || !cluster_dns.contains(&network.network.addr()));
    for address in advertised {
        networks.push(HostNetwork { usage: Usage::Address, network: address.ip().into(), interface: String::new() });
    }

    let Some(conflict) = host::conflict(ranges, &networks) else { return Ok(()) };
    Err(JoinRejection::Invalid(format!(
        "the cluster's range {conflict}, which this machine uses: give that network other addresses, or create the \
         cluster with other podRanges and serviceRanges. The node has not joined, and the token is still valid"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_only_networks_that_the_ranges_would_hide() {
        let ranges = ["10.42.0.0/16", "10.43.0.0/16"].map(|range| range.parse().unwrap());
        let cases = [
            ("192.168.1.2:7443", Usage::Route, "0.0.0.0/1", true),
            ("192.168.1.2:7443", Usage::Resolver, "10.43.0.10/32", true),
            ("192.168.1.2:7443", Usage::Resolver, "10.43.0.2/32", false),
            ("192.168.1.2:7443", Usage::Subnet, "10.42.200.0/24", false),
            ("10.42.0.57:7443", Usage::Route, "0.0.0.0/1", false),
        ];

        for (advertised, usage, network, is_admitted) in cases {
            let reported = [HostNetwork { usage, network: network.parse().unwrap(), interface: String::new() }];
            let outcome = check(&ranges, &[[10, 43, 0, 10].into()], &[advertised.parse().unwrap()], &reported);
            assert_eq!(outcome.is_ok(), is_admitted, "{advertised} {reported:?}");
        }
    }
}
