//! Egress to the API and to the ingress proxy, which listen on the nodes' addresses (ADR 130).
//!
//! Policies name them by the `kubernetes` Service's address and by the ingress controller's pods, but the kernel sees a
//! node's address. Such a rule therefore implies a second one for exactly those listeners. The listeners are the named
//! ports of pseudo-pods, so a new node changes only set elements.
//!
//! Cluster DNS is similar: upstream serves it from a pod, so a rule for the pod range implies one for its address.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::evaluate::{ConnectionPeer, Labels};
use crate::pod::{NamedPort, Pod};
use crate::policy::{PeerSelector, Policy, Port, Rule};
use crate::proxy;
use crate::rule::{Ports, Protocol};

// The port names have spaces, so no real pod can declare them.
const API: &str = "the API";
const HTTP: &str = "ingress HTTP";
const HTTPS: &str = "ingress HTTPS";

/// The port of the `kubernetes` Service.
const API_SERVICE_PORT: u16 = 443;

/// The proxy's listeners, each with the ports that ingress-nginx's and Traefik's pods use for it.
const PROXY_PORTS: [(&str, [u16; 2]); 2] = [(HTTP, [80, 8000]), (HTTPS, [443, 8443])];

/// Where the nodes serve the API, the ingress and DNS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeServices {
    /// The default Service range, whose first address is that of the `kubernetes` Service.
    pub service_range: Option<IpNet>,
    /// The endpoints of that Service.
    pub api_addresses: Vec<IpAddr>,
    /// The port of those endpoints.
    pub api_port: u16,
    /// The proxies' pseudo-pod, or `None` while they serve nothing.
    pub proxy: Option<Pod>,
    /// The nodes' addresses.
    pub node_addresses: Vec<IpAddr>,
    /// The addresses to which the dedicated addresses of Gateways and classes are translated.
    pub dedicated_addresses: Vec<IpAddr>,
    /// The port to which they are translated.
    pub dedicated_port: u16,
    /// The pseudo-pod of cluster DNS.
    pub dns: Pod,
    /// The cluster's pod ranges.
    pub pod_ranges: Vec<IpNet>,
}

impl NodeServices {
    /// Returns the pseudo-pods by name. They are in no namespace, so no selector matches them.
    pub fn listeners(&self) -> [(&'static str, Pod); 3] {
        let dedicated_ports = [(HTTP, self.dedicated_port), (HTTPS, self.dedicated_port)];

        // The ingress's Service leads to the overlay addresses too.
        let shared_addresses = [&self.node_addresses[..], &self.dedicated_addresses[..]].concat();

        [
            ("the API", listener(&self.api_addresses, &[(API, self.api_port)])),
            ("the shared ingress", listener(&shared_addresses, &[(HTTP, 80), (HTTPS, 443)])),
            ("the dedicated ingress", listener(&self.dedicated_addresses, &dedicated_ports)),
        ]
    }

    /// Adds the egress rules that a policy implies, as the compiler does. `system_labels` are those of `kube-system`.
    pub fn complete(&self, policy: &mut Policy, system_labels: Labels<'_>) {
        if let Some(egress) = &mut policy.egress {
            egress.extend(self.implied_rules(egress, system_labels));
        }
    }

    /// Returns the rules for the nodes' listeners and for DNS that these egress rules imply.
    pub(crate) fn implied_rules(&self, egress: &[Rule], system_labels: Labels<'_>) -> Vec<Rule> {
        let dns = self.pod_ranges.iter().filter_map(|range| self.dns_rule(egress, range));
        self.listener_rule(egress, system_labels).into_iter().chain(dns).collect()
    }

    /// Returns a rule for those DNS ports that `egress` allows throughout a pod range.
    fn dns_rule(&self, egress: &[Rule], pods: &IpNet) -> Option<Rule> {
        let address = *self.dns.addresses.iter().find(|address| address.is_ipv4() == pods.addr().is_ipv4())?;
        let peers = vec![PeerSelector::Block { cidr: address.into(), except: Vec::new() }];

        let to_pods = egress.iter().filter(|rule| rule.peers.iter().any(|peer| covers(peer, pods)));
        let to_dns: Vec<Rule> = to_pods.map(|rule| Rule { peers: peers.clone(), ports: rule.ports.clone() }).collect();

        let mut ports = Vec::new();
        for &NamedPort { protocol, number, .. } in &self.dns.ports {
            let server = ConnectionPeer { address, pod: None };
            if to_dns.iter().any(|rule| rule.matches(server, Some(&self.dns), (protocol, number))) {
                ports.push(Port::Numbers(Ports::Range { protocol, first: number, last: number }));
            }
        }

        (!ports.is_empty()).then_some(Rule { peers, ports: Some(ports) })
    }

    /// Returns a rule for those of the nodes' listeners (API, HTTP and HTTPS) that `egress` allows, or `None` if it
    /// allows none.
    fn listener_rule(&self, egress: &[Rule], system_labels: Labels<'_>) -> Option<Rule> {
        let mut names = Vec::new();
        if egress.iter().any(|rule| self.allows_api_service(rule)) {
            names.push(API);
        }

        for (name, numbers) in PROXY_PORTS {
            let allows = |rule| numbers.iter().any(|port| self.allows_proxy(rule, *port, system_labels));
            if egress.iter().any(allows) {
                names.push(name);
            }
        }

        let ports: Vec<Port> = names.into_iter().map(|name| Port::Named(Protocol::Tcp, name.to_owned())).collect();
        (!ports.is_empty()).then(|| Rule { peers: vec![PeerSelector::Any], ports: Some(ports) })
    }

    /// Returns whether a rule allows the `kubernetes` Service's address and port, with a block inside the Service
    /// range.
    fn allows_api_service(&self, rule: &Rule) -> bool {
        let Some(range) = self.service_range else { return false };
        let Some(address) = range.hosts().find(|address| *address != range.network()) else { return false };

        // A wider block, such as 0.0.0.0/0 with port 443, means the Internet and must not open the API.
        let mut rule = rule.clone();
        rule.peers.retain(|peer| matches!(peer, PeerSelector::Block { cidr, .. } if range.contains(cidr)));

        rule.matches(ConnectionPeer { address, pod: None }, None, (Protocol::Tcp, API_SERVICE_PORT))
    }

    /// Returns whether a rule allows a TCP port of the ingress proxy's pseudo-pod.
    fn allows_proxy(&self, rule: &Rule, port: u16, system_labels: Labels<'_>) -> bool {
        let Some(pod) = &self.proxy else { return false };
        let Some(&address) = pod.addresses.first() else { return false };

        // A block that excludes the nodes' addresses must not gain them.
        let mut rule = rule.clone();
        rule.peers.retain(|peer| match peer {
            PeerSelector::Block { cidr, except } => cidr.prefix_len() == 0 && except.is_empty(),
            PeerSelector::Any | PeerSelector::Pods(_) => true,
        });

        let peer = ConnectionPeer { address, pod: Some((proxy::NAMESPACE, system_labels, pod)) };
        rule.matches(peer, Some(pod), (Protocol::Tcp, port))
    }
}

/// Returns whether a peer is a block that contains the range, and does not exclude all of it.
fn covers(peer: &PeerSelector, range: &IpNet) -> bool {
    let PeerSelector::Block { cidr, except } = peer else { return false };
    cidr.contains(range) && !IpNet::aggregate(except).iter().any(|excluded| excluded.contains(range))
}

fn listener(addresses: &[IpAddr], ports: &[(&str, u16)]) -> Pod {
    let port = |&(name, number): &(&str, u16)| NamedPort { name: name.to_owned(), protocol: Protocol::Tcp, number };
    Pod { addresses: addresses.to_vec(), ports: ports.iter().map(port).collect(), ..Pod::default() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_json::{Value, json};

    use super::*;
    use crate::proxy::StandIns;

    #[test]
    fn a_rule_for_the_pod_range_allows_dns() {
        let dns = Pod {
            addresses: vec!["10.43.0.10".parse().unwrap(), "fd43::a".parse().unwrap()],
            ports: vec![NamedPort { name: "dns".into(), protocol: Protocol::Udp, number: 53 }],
            ..Pod::default()
        };
        let pod_ranges = vec!["10.42.0.0/16".parse().unwrap(), "fd42::/48".parse().unwrap()];
        let services = NodeServices { dns, pod_ranges, ..NodeServices::default() };

        for (cidr, except, ports, expected) in [
            ("10.42.0.0/16", json!([]), json!([]), [true, false]),
            ("fd42::/48", json!([]), json!([]), [false, true]),
            ("10.42.0.0/16", json!([]), json!([{ "port": "dns", "protocol": "UDP" }]), [true, false]),
            ("10.42.0.0/16", json!([]), json!([{ "port": 53, "protocol": "TCP" }]), [false, false]),
            ("10.42.0.0/16", json!(["10.42.3.0/24"]), json!([]), [true, false]),
            ("10.42.3.0/24", json!([]), json!([]), [false, false]),
            ("0.0.0.0/0", json!(["10.0.0.0/8"]), json!([]), [false, false]),
            ("10.42.0.0/16", json!(["10.42.0.0/17", "10.42.128.0/17"]), json!([]), [false, false]),
        ] {
            let rule = json!({ "to": [{ "ipBlock": { "cidr": cidr, "except": except } }], "ports": ports });
            let policy = json!({ "spec": { "policyTypes": ["Egress"], "egress": [rule] } });

            let implied = services.implied_rules(&Policy::read("a", &policy).egress.unwrap(), &[]);

            for (&address, expected) in services.dns.addresses.iter().zip(expected) {
                let server = ConnectionPeer { address, pod: None };
                let allows = |port| implied.iter().any(|rule| rule.matches(server, None, (Protocol::Udp, port)));
                assert_eq!((allows(53), allows(54)), (expected, false), "{address}: {policy}");
            }
        }
    }

    #[test]
    fn only_rules_that_name_a_listener_open_it() {
        let stand_ins = Arc::new(StandIns::new(Vec::new(), |_| true, |_| None));
        let services = NodeServices {
            service_range: "10.43.0.0/16".parse().ok(),
            proxy: Some(proxy::pod(vec!["10.42.0.0".parse().unwrap()], Some(stand_ins))),
            ..NodeServices::default()
        };

        let block = |cidr: &str, except: &[&str]| json!({ "ipBlock": { "cidr": cidr, "except": except } });
        let app = |name: &str| json!({ "namespaceSelector": {}, "podSelector": { "matchLabels": { "app": name } } });
        for (peer, port, expected) in [
            (block("10.43.0.1/32", &[]), json!(443), &[API][..]),
            (block("10.43.0.0/16", &[]), Value::Null, &[API]),
            (block("10.43.0.0/16", &[]), json!(53), &[]),
            (block("10.43.0.0/16", &["10.43.0.1/32"]), json!(443), &[]),
            (block("10.43.0.10/32", &[]), Value::Null, &[]),
            (block("0.0.0.0/0", &[]), json!(443), &[HTTPS]),
            (block("0.0.0.0/0", &["192.168.0.0/16"]), json!(443), &[]),
            (app("traefik"), json!("websecure"), &[HTTPS]),
            (app("traefik"), Value::Null, &[HTTP, HTTPS]),
            (app("traefik"), json!(9100), &[]),
            (app("shop"), Value::Null, &[]),
        ] {
            let ports = if port.is_null() { json!([]) } else { json!([{ "port": port }]) };
            let policy = json!({ "spec": { "policyTypes": ["Egress"], "egress": [{ "to": [peer], "ports": ports }] } });

            let implied = services.listener_rule(&Policy::read("a", &policy).egress.unwrap(), &[]);

            let expected: Vec<Port> = expected.iter().map(|&name| Port::Named(Protocol::Tcp, name.into())).collect();
            assert_eq!(implied.and_then(|rule| rule.ports).unwrap_or_default(), expected, "{policy}");
        }
    }
}
