//! Makes a node listen on IPv6 and advertise an IPv6 address, if its machine or its cluster has no IPv4.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use membership_core::ranges::host::Usage;
use net_cluster::host::source_towards;
use node_base::config::join::host_and_port;
use node_base::config::{Config, default_route_address};
use node_base::data_dir::{MEMBERSHIP, Membership};

/// The addresses that can decide a node's IP family, in order of precedence.
#[derive(Debug, Default)]
struct Evidence {
    /// From `advertise`, or a specific IPv4 `listen` address.
    configured: Vec<IpAddr>,
    /// From the member record. A member keeps its family, although the network may be half configured at boot.
    recorded: Vec<IpAddr>,
    /// The source addresses towards the members that the node joins through.
    towards_members: Vec<IpAddr>,
    /// The source addresses of the default routes.
    routed: Vec<IpAddr>,
    /// The addresses on the machine's LANs.
    local: Vec<IpAddr>,
}

impl Evidence {
    /// Returns the node's IPv6 address, or `None` if it uses IPv4.
    fn ipv6_address(self) -> Option<IpAddr> {
        let mut detected = [self.towards_members, self.routed, self.local];
        for addresses in &mut detected {
            addresses.retain(is_dialable);
        }

        let mut by_precedence = [self.configured, self.recorded].into_iter().chain(detected);
        let deciding = by_precedence.find(|addresses| !addresses.is_empty())?;
        if deciding.iter().any(IpAddr::is_ipv4) {
            return None;
        }
        deciding.first().copied()
    }
}

/// Switches the default addresses in `config` to IPv6 if the node needs that. `members` are the addresses to join
/// through, if any.
pub fn adapt(config: &mut Config, members: &[SocketAddr]) {
    let mut configured = config.advertise.clone();
    if config.listen.is_ipv4() {
        configured.push(config.listen.ip());
    }
    configured.retain(|ip| !ip.is_unspecified());

    let seeds = config.join_addresses.iter().filter_map(|address| host_and_port(address)?.0.parse::<IpAddr>().ok());
    let members = members.iter().map(SocketAddr::ip).chain(seeds);

    let lans = net_pod::host_networks::lans().unwrap_or_default();
    let mut evidence = Evidence {
        configured,
        recorded: recorded(config).unwrap_or_default(),
        towards_members: members.filter_map(source_towards).collect(),
        routed: [true, false].into_iter().filter_map(default_route_address).collect(),
        local: lans.iter().filter(|lan| lan.usage == Usage::Address).map(|lan| lan.network.addr()).collect(),
    };

    // If only the control endpoint was put on IPv6, the others stay on IPv4 as long as the machine has it.
    if !config.listen.ip().is_unspecified() {
        evidence.recorded.clear();
        evidence.towards_members.clear();
    }

    config.default_ipv6 = evidence.ipv6_address();
    if config.default_ipv6.is_none() {
        return;
    }

    for listen in [&mut config.listen, &mut config.api_listen, &mut config.pods_listen, &mut config.kubelet_listen] {
        if listen.ip() == Ipv4Addr::UNSPECIFIED {
            listen.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
    }
}

/// Returns this node's addresses according to `member.json`, or `None` if it has none. An unreadable file is reported
/// later, when the data directory is opened.
fn recorded(config: &Config) -> Option<Vec<IpAddr>> {
    let bytes = std::fs::read(config.data_dir.join(MEMBERSHIP)).ok()?;
    let membership: Membership = serde_json::from_slice(&bytes).ok()?;

    let local = membership.members.iter().find(|member| member.name == membership.name)?;
    Some(local.addresses.iter().map(SocketAddr::ip).collect())
}

/// Returns whether other machines could dial this address. Machines on IPv6-only networks often have a link-local IPv4
/// address, or one in 192.0.0.0/29 for 464XLAT (RFC 7335).
fn is_dialable(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_unspecified() && !ip.is_link_local() && !matches!(ip.octets(), [192, 0, 0, 0..8]),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_ipv6_only_if_ipv4_is_no_option() {
        const V4: &str = "10.0.0.1";
        const V6: &str = "2001:db8::1";
        const BOTH: &str = "10.0.0.1 2001:db8::1";
        let cases = [
            ("offline", ["", "", "", "", ""], false),
            ("dual-stack", ["", "", "", BOTH, BOTH], false),
            ("IPv6 only", ["", "", "", V6, V6], true),
            ("no default route", ["", "", "", "", V6], true),
            ("464XLAT", ["", "", "", "192.0.0.4 2001:db8::1", ""], true),
            ("joins over IPv6", ["", "", V6, BOTH, BOTH], true),
            ("joins over a private network", ["", "", V4, V6, BOTH], false),
            ("boots before DHCP", ["", V4, "", V6, V6], false),
            ("boots before SLAAC", ["", V6, "", "", ""], true),
            ("advertises IPv6", [V6, V4, "", BOTH, BOTH], true),
            ("advertises both", [BOTH, "", "", V6, V6], false),
        ];

        for (case, addresses, expected) in cases {
            let [configured, recorded, towards_members, routed, local] =
                addresses.map(|list| list.split_whitespace().map(|ip| ip.parse().unwrap()).collect());
            let evidence = Evidence { configured, recorded, towards_members, routed, local };
            assert_eq!(evidence.ipv6_address(), expected.then(|| V6.parse().unwrap()), "{case}");
        }
    }
}
