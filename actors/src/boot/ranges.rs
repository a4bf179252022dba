//! Decides the pod and Service ranges of a new cluster.

use std::io;
use std::net::SocketAddr;

use ipnet::IpNet;
use membership_core::ranges::host::{self, Conflict, HostNetwork, Purpose};
use node_base::config::Config;

/// The ranges of a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges {
    /// The pools of the nodes' pod ranges.
    pub pods: Vec<IpNet>,
    /// The Service CIDRs.
    pub services: Vec<IpNet>,
}

/// The reason why a cluster cannot be created on this machine.
#[derive(Debug, thiserror::Error)]
pub enum RangesError {
    /// The kernel did not list the machine's networks.
    #[error("cannot list this machine's addresses and routes")]
    Unreadable(#[from] io::Error),
    /// A configured range would hide one of the machine's networks.
    #[error("{0}: {1}, which this machine uses: set another range, or remove the setting to get a free one")]
    Conflict(&'static str, Conflict),
    /// The two settings share addresses.
    #[error("podRanges: {0} overlaps {1} in serviceRanges: set separate ranges")]
    Overlap(IpNet, IpNet),
    /// Pods could not reach the API.
    #[error("podRanges has no IPv6 range, but the API has only IPv6 addresses: add one, or remove the setting")]
    NoIpv6,
    /// The machine uses every candidate.
    #[error("this machine's networks leave no default range free: set {0} to a range that they do not use")]
    NoneFree(&'static str),
}

/// Returns the configured ranges, with a free one for each setting that is unset. Changes nothing.
///
/// # Errors
/// See [`RangesError`].
pub fn for_new_cluster(config: &Config) -> Result<Ranges, RangesError> {
    // Such a cluster, as that of `mesh test`, never routes its ranges.
    let is_api_only = !config.pods && config.listen.ip().is_loopback();
    let networks = if is_api_only { Vec::new() } else { node_base::host_networks::read()? };

    decide(config, &networks)
}

/// Checks the configured ranges against each other and the machine's `networks`, and chooses free ones where none are
/// set.
fn decide(config: &Config, networks: &[HostNetwork]) -> Result<Ranges, RangesError> {
    for pods in &config.pod_ranges {
        if let Some(services) = config.service_ranges.iter().find(|services| host::overlap(*pods, **services)) {
            return Err(RangesError::Overlap(*pods, *services));
        }
    }

    // Pods reach the API at the nodes' own addresses, so they need the same IP family.
    let is_ipv6 = config.api_addresses().iter().all(SocketAddr::is_ipv6);
    let resolve = |setting, purpose, configured: &[IpNet], taken: &[IpNet]| {
        if configured.is_empty() {
            let free = host::choose(purpose, is_ipv6, networks, taken).ok_or(RangesError::NoneFree(setting))?;
            return Ok(vec![free]);
        }

        match configured.iter().find_map(|range| host::conflict_of_new(*range, networks)) {
            Some(conflict) => Err(RangesError::Conflict(setting, conflict)),
            None => Ok(configured.to_vec()),
        }
    };

    let pods = resolve("podRanges", Purpose::Pods, &config.pod_ranges, &config.service_ranges)?;
    if is_ipv6 && config.service_ranges.is_empty() && pods.iter().all(|range| range.addr().is_ipv4()) {
        return Err(RangesError::NoIpv6);
    }

    let services = resolve("serviceRanges", Purpose::Services, &config.service_ranges, &pods)?;
    Ok(Ranges { pods, services })
}

#[cfg(test)]
mod tests {
    use membership_core::ranges::host::Usage;

    use super::*;

    #[test]
    fn fills_in_unset_ranges_and_rejects_conflicting_ones() {
        let lan =
            [HostNetwork { usage: Usage::Subnet, network: "10.42.0.0/24".parse().unwrap(), interface: "eth0".into() }];
        // Each case has `advertise`, `podRanges` and `serviceRanges`.
        let cases = [
            ("10.42.0.5", "", "", "[10.44.0.0/16] [10.43.0.0/16]"),
            ("2001:db8::5", "", "", "[fd00:42::/48] [fd00:43::/112]"),
            ("2001:db8::5", "10.9.0.0/16", "", "podRanges has no IPv6 range"),
            ("10.42.0.5", "10.43.0.0/16", "", "[10.43.0.0/16] [10.45.0.0/16]"),
            ("10.42.0.5", "10.42.0.0/16", "", "podRanges: 10.42.0.0/16 overlaps the subnet 10.42.0.0/24 on eth0"),
            ("10.42.0.5", "", "10.42.0.128/25", "serviceRanges: 10.42.0.128/25 overlaps the subnet"),
            ("10.42.0.5", "10.8.0.0/15", "10.9.0.0/16", "podRanges: 10.8.0.0/15 overlaps 10.9.0.0/16"),
        ];

        for (advertise, pods, services, expected) in cases {
            let config = Config {
                advertise: vec![advertise.parse().unwrap()],
                pod_ranges: pods.parse().into_iter().collect(),
                service_ranges: services.parse().into_iter().collect(),
                ..Config::default()
            };

            let outcome = match decide(&config, &lan) {
                Ok(ranges) => format!("{:?} {:?}", ranges.pods, ranges.services),
                Err(error) => error.to_string(),
            };
            assert!(outcome.starts_with(expected), "{outcome}");
        }
    }
}
