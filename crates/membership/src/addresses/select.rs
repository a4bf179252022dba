//! Decides which addresses this node advertises.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use membership_core::addresses::{AddressPolicy, Addresses};
use node_base::config::Config;
use node_base::data_dir::DataDir;

/// An address that only the default route leads to (RFC 5737).
const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// The machine's addresses and routes.
pub(super) trait HostNetwork {
    fn is_local(&self, ip: IpAddr) -> bool;
    /// Whether the node has ever seen this address on an interface.
    fn was_local(&self, ip: IpAddr) -> bool;
    fn source_towards(&self, destination: IpAddr) -> Option<IpAddr>;
}

/// The real machine.
pub(super) struct Kernel<'a>(pub(super) &'a DataDir);

impl HostNetwork for Kernel<'_> {
    fn is_local(&self, ip: IpAddr) -> bool {
        net_cluster::host::is_local(ip)
    }

    fn was_local(&self, ip: IpAddr) -> bool {
        super::local_history::load(self.0).contains(&ip)
    }

    fn source_towards(&self, destination: IpAddr) -> Option<IpAddr> {
        net_cluster::host::source_towards(destination)
    }
}

/// The addresses that the node's record should have.
///
/// `advertise` and a specific listen address always win. Otherwise the node keeps its recorded IP for as long as the machine
/// has it, so that a VPN or a second interface does not move the node. The record also stays as it is if the machine has no
/// usable address, as between two DHCP leases, or if it never had the recorded one, as behind a NAT.
pub(super) fn addresses(
    config: &Config,
    recorded: &Addresses,
    reserved: &[IpNet],
    host: &impl HostNetwork,
) -> Addresses {
    let policy = AddressPolicy { reserved, allow_loopback: false };
    // Chooses the addresses of one endpoint. `list` is what the record has for that endpoint.
    let select = |listen: SocketAddr, configured: fn(&Config) -> Vec<SocketAddr>, list: &[SocketAddr]| {
        // `--advertise 0.0.0.0` stands for the address that the node joined from, which only the record has.
        if !config.advertise.iter().all(IpAddr::is_unspecified) || !listen.ip().is_unspecified() {
            let addresses = configured(config);
            if addresses.iter().all(|address| !address.ip().is_unspecified()) {
                return addresses;
            }
        }

        let recorded_ip = list.first().or(recorded.control.first()).map(SocketAddr::ip);
        let ip = match recorded_ip {
            Some(ip) if !config.advertise.is_empty() || is_current(ip, host) => Some(ip),
            _ => routed_ip(recorded_ip, listen.port(), &policy, host).or(recorded_ip),
        };
        Vec::from_iter(ip.map(|ip| SocketAddr::new(ip, listen.port())))
    };

    let has_overlay = config.pods || !recorded.pods.is_empty();
    Addresses {
        control: select(config.listen, Config::addresses, &recorded.control),
        api: select(config.api_listen, Config::api_addresses, &recorded.api),
        pods: if has_overlay { select(config.pods_listen, Config::pod_addresses, &recorded.pods) } else { Vec::new() },
    }
}

/// Returns whether the machine still has a recorded address, or never had it.
fn is_current(ip: IpAddr, host: &impl HostNetwork) -> bool {
    // Loopback was only the fallback of a machine without a network.
    !ip.is_loopback() && (host.is_local(ip) || !host.was_local(ip))
}

/// Returns a usable source address: that of the route to the `previous` address, or else that of the default route.
fn routed_ip(
    previous: Option<IpAddr>,
    port: u16,
    policy: &AddressPolicy<'_>,
    host: &impl HostNetwork,
) -> Option<IpAddr> {
    let destinations = previous.into_iter().chain([OUTSIDE]);
    let mut sources = destinations.filter_map(|destination| host.source_towards(destination));

    sources.find(|ip| policy.check(SocketAddr::new(*ip, port)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interface addresses. The first one has the default route, if there is one.
    struct FakeHost(Vec<IpNet>, bool);

    impl HostNetwork for FakeHost {
        fn is_local(&self, ip: IpAddr) -> bool {
            ip.is_loopback() || self.0.iter().any(|network| network.addr() == ip)
        }

        fn was_local(&self, ip: IpAddr) -> bool {
            ip == Ipv4Addr::new(10, 0, 0, 1)
        }

        fn source_towards(&self, destination: IpAddr) -> Option<IpAddr> {
            let on_link = self.0.iter().find(|network| network.contains(&destination));
            let routed = on_link.or(self.0.first().filter(|_| self.1)).map(IpNet::addr);
            Some(destination).filter(IpAddr::is_loopback).or(routed)
        }
    }

    fn at(ip: &str) -> Addresses {
        let with = |port| ip.parse().ok().map(|ip| SocketAddr::new(ip, port)).into_iter().collect();
        Addresses { control: with(7443), api: with(6443), pods: with(7444) }
    }

    fn select(config: &Config, recorded: &Addresses, interfaces: &[&str], default_route: bool) -> Addresses {
        let host = FakeHost(interfaces.iter().map(|network| network.parse().unwrap()).collect(), default_route);
        addresses(config, recorded, &["10.42.0.0/16".parse().unwrap()], &host)
    }

    #[test]
    fn changes_address_only_if_old_one_is_gone_and_new_one_is_usable() {
        let rows: &[(&str, &str, &[&str], bool, &str)] = &[
            ("unchanged", "10.0.0.1", &["10.0.0.1/24"], true, "10.0.0.1"),
            ("a new lease", "10.0.0.1", &["10.0.0.9/24"], true, "10.0.0.9"),
            ("a new subnet", "10.0.0.1", &["192.168.1.9/24"], true, "192.168.1.9"),
            ("a VPN takes the default route", "10.0.0.1", &["100.64.0.1/32", "10.0.0.1/24"], true, "10.0.0.1"),
            ("the old subnet is preferred", "10.0.0.1", &["100.64.0.1/32", "10.0.0.9/24"], true, "10.0.0.9"),
            ("no default route", "10.0.0.1", &["10.0.0.9/24"], false, "10.0.0.9"),
            ("between two leases", "10.0.0.1", &[], false, "10.0.0.1"),
            ("link-local fallback", "10.0.0.1", &["169.254.3.3/16"], true, "10.0.0.1"),
            ("only the overlay is left", "10.0.0.1", &["10.42.0.1/24"], true, "10.0.0.1"),
            ("behind a NAT", "203.0.113.7", &["10.0.0.9/24"], true, "203.0.113.7"),
            ("created offline", "127.0.0.1", &["10.0.0.9/24"], true, "10.0.0.9"),
            ("still offline", "127.0.0.1", &[], false, "127.0.0.1"),
            ("the old address was released", "", &["10.0.0.9/24"], true, "10.0.0.9"),
        ];
        for (what, recorded, interfaces, default_route, expected) in rows {
            assert_eq!(select(&Config::default(), &at(recorded), interfaces, *default_route), at(expected), "{what}");
        }
    }

    #[test]
    fn explicit_settings_win() {
        let check = |config: Config, expected: Addresses| {
            assert_eq!(select(&config, &at("10.0.0.1"), &["10.0.0.9/24"], true), expected);
        };
        let advertising = |ip: &str| Config { advertise: vec![ip.parse().unwrap()], ..Config::default() };
        check(advertising("203.0.113.7"), at("203.0.113.7"));
        check(advertising("10.0.0.1"), at("10.0.0.1"));
        check(advertising("0.0.0.0"), at("10.0.0.1"));
        let private_api = Config { api_listen: "127.0.0.1:6443".parse().unwrap(), ..Config::default() };
        check(private_api, Addresses { api: at("127.0.0.1").api, ..at("10.0.0.9") });
    }

    #[test]
    fn a_node_without_pods_gets_no_overlay_address() {
        let recorded = Addresses { pods: Vec::new(), ..at("10.0.0.1") };
        let without_pods = Config { pods: false, ..Config::default() };
        assert_eq!(select(&without_pods, &recorded, &["10.0.0.1/24"], true), recorded);
        assert_eq!(select(&Config::default(), &recorded, &["10.0.0.1/24"], true), at("10.0.0.1"));
    }
}
