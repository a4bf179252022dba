//! Decides which addresses an external backend may have.
//!
//! The proxy's connections come from the node, which NetworkPolicies and allowlists trust more than a tenant's pod.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ingress_core::ingress::PORTS;
use ingress_core::reach::Reach;

use crate::upstreams::Network;

/// The cloud metadata services that do not have link-local addresses.
const METADATA: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)), IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254))];

/// Why the proxy does not connect to an address.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeniedAddress {
    #[error("it is a loopback, link-local, pod or cluster IP address")]
    Internal,
    #[error(
        "it is the address of a node or a load balancer; to allow it, an administrator can remove the annotation \
         mesh.dev/restricted from the object that names the host"
    )]
    Restricted,
}

/// Checks a resolved address. `is_local` returns whether an address is this node's.
pub(super) fn check(
    address: SocketAddr,
    reach: Reach,
    network: &Network,
    is_local: fn(IpAddr) -> bool,
) -> Result<(), DeniedAddress> {
    let ip = final_destination(address.ip());
    if is_special(ip) || network.pods.iter().chain(&network.services).any(|range| range.contains(&ip)) {
        return Err(DeniedAddress::Internal);
    }
    if reach == Reach::Nodes {
        return Ok(());
    }

    let is_allowed = if network.nodes.contains(&ip) || is_local(ip) {
        reach == Reach::Websites && PORTS.contains(&address.port())
    } else {
        !network.load_balancers.contains(&ip)
    };
    if is_allowed { Ok(()) } else { Err(DeniedAddress::Restricted) }
}

/// Returns whether any interface has the address, or `true` if that is unknown. NodePorts respond on all of them.
pub(super) fn is_on_interface(ip: IpAddr) -> bool {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return true };

    interfaces.filter_map(|interface| interface.address).any(|address| match ip {
        IpAddr::V4(ip) => address.as_sockaddr_in().is_some_and(|address| address.ip() == ip),
        IpAddr::V6(ip) => address.as_sockaddr_in6().is_some_and(|address| address.ip() == ip),
    })
}

/// Unwraps an IPv4-mapped, IPv4-compatible or NAT64 address (RFC 4291, RFC 6052).
fn final_destination(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(ipv6) = ip else { return ip };

    match ipv6.segments() {
        [0, 0, 0, 0, 0, 0 | 0xffff, high, low] | [0x64, 0xff9b, 0, 0, 0, 0, high, low] if !ipv6.is_loopback() => {
            Ipv4Addr::from((u32::from(high) << 16) | u32::from(low)).into()
        }
        _ => ip,
    }
}

fn is_special(ip: IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    ip.is_loopback() || ip.is_unspecified() || is_link_local || METADATA.contains(&ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reach_allows_only_its_addresses() {
        let network = Network {
            pods: vec!["10.42.0.0/16".parse().unwrap()],
            nodes: [[192, 0, 2, 2].into()].into(),
            load_balancers: [[192, 0, 2, 240].into()].into(),
            ..Network::default()
        };
        let is_local = |ip| ip == IpAddr::from([192, 0, 2, 1]);

        for (addresses, expected) in [
            ("192.168.1.5:80 [2001:db8::1]:80 [64:ff9b::198.51.100.1]:80", [true, true, true]),
            ("192.0.2.1:443 192.0.2.2:80", [true, true, false]),
            ("192.0.2.1:30080 192.0.2.2:10250 192.0.2.240:443", [true, false, false]),
            ("[::ffff:192.0.2.1]:30080 [::192.0.2.2]:22 [64:ff9b::192.0.2.240]:80", [true, false, false]),
            ("127.0.0.2:80 [::ffff:127.0.0.1]:80 [::1]:80 0.0.0.0:80 [::]:80", [false; 3]),
            ("169.254.1.1:80 [fe80::1]:80 10.42.3.4:80 [::ffff:10.42.3.4]:80", [false; 3]),
        ] {
            for address in addresses.split(' ') {
                let allows = |reach| check(address.parse().unwrap(), reach, &network, is_local).is_ok();
                assert_eq!([Reach::Nodes, Reach::Websites, Reach::Outside].map(allows), expected, "{address}");
            }
        }
    }

    #[test]
    fn finds_the_addresses_of_interfaces() {
        assert!(is_on_interface(Ipv4Addr::LOCALHOST.into()));
        assert!(!is_on_interface([198, 51, 100, 7].into()));
    }
}
