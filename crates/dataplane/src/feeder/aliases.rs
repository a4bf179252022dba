//! Adapts the addresses of a Service to this node's place in a cluster with several sites.
//!
//! The status of a public Service lists only public addresses. But a packet to a mapped address arrives with the private
//! one, and clients on a home network use the private one too. The status of a private Service lists the LAN addresses
//! of all sites, and those of another site may belong to an unrelated machine here.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use api_json::{Value, json};
use api_views::Service;
use auth::exposure::{self, PUBLIC};
use membership_core::{Member, NodeId};
use node_base::handles::feed::Feed;

/// What the members' addresses mean on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Aliases {
    /// The members' public addresses, if this node is behind a NAT.
    public: BTreeSet<IpAddr>,
    /// This node's addresses, if it is behind a NAT.
    local: Vec<IpAddr>,
    /// This node's addresses, if a public address is mapped to them.
    mapped: Vec<IpAddr>,
    /// The LAN addresses that only members at other sites have.
    distant: BTreeSet<IpAddr>,
}

impl Aliases {
    pub(super) fn of(feed: &Feed, id: NodeId) -> Self {
        let mut aliases = Self::default();
        let Some(this_node) = feed.member(id) else { return aliases };
        let layout = feed.layout();

        if layout.hides(this_node) {
            let public = feed.members.iter().flat_map(|member| member.public_addresses());
            aliases.public = public.map(|address| address.ip()).collect();
            aliases.local = addresses(this_node).collect();
        }
        if !this_node.reachability.public.is_empty() {
            aliases.mapped = addresses(this_node).collect();
        }

        let hidden = feed.members.iter().filter(|member| layout.hides(member));
        aliases.distant = hidden.flat_map(|member| addresses(member)).collect();
        for neighbour in feed.members.iter().filter(|member| member.site() == this_node.site()) {
            for ip in addresses(neighbour) {
                aliases.distant.remove(&ip);
            }
        }
        aliases
    }

    /// Returns the JSON of a Service as this node must serve it. A private Service loses the addresses that are mapped
    /// to the public or belong to other sites. A public one gains this node's own addresses if it is behind a NAT.
    pub(super) fn apply(&self, json: Vec<u8>) -> Vec<u8> {
        let may_be_private = std::str::from_utf8(&json).is_ok_and(|text| text.contains(PUBLIC));
        if self.local.is_empty() && !may_be_private {
            return json;
        }
        let Ok(mut service) = serde_json::from_slice::<Value>(&json) else { return json };

        let listed = Service::of(&service).status().load_balancer().ingress().iter();
        let served = listed.filter(|entry| entry.ip_mode() != "Proxy");
        let mut ips: Vec<IpAddr> = served.filter_map(|entry| entry.ip().parse().ok()).collect();

        if exposure::is_private(&service) {
            ips.retain(|ip| !self.mapped.contains(ip) && !self.distant.contains(ip));
            service["privateOnly"] = json!({ "mapped": self.mapped });
        } else {
            ips.extend(self.local_aliases(&ips));
        }

        let entries: Vec<Value> = ips.iter().map(|ip| json!({ "ip": ip, "ipMode": "VIP" })).collect();
        Service::of_mut(&mut service).status_mut().load_balancer_mut().set_ingress(entries);
        service.to_string().into_bytes()
    }

    /// Returns this node's addresses in each family in which `listed` has a member's public address.
    fn local_aliases(&self, listed: &[IpAddr]) -> Vec<IpAddr> {
        let is_exposed =
            |local: &IpAddr| listed.iter().any(|ip| self.public.contains(ip) && ip.is_ipv4() == local.is_ipv4());
        self.local.iter().copied().filter(is_exposed).collect()
    }
}

fn addresses(member: &Member) -> impl Iterator<Item = IpAddr> {
    member.addresses.iter().map(SocketAddr::ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_node_serves_only_public_services_at_its_own_address() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let aliases = Aliases {
            public: [ip("203.0.113.1")].into(),
            local: vec![ip("10.0.0.5")],
            mapped: vec![ip("10.0.0.5")],
            distant: [ip("192.168.1.2")].into(),
        };
        let cases: &[(&str, &str, &[&str])] = &[
            ("true", "203.0.113.1", &["203.0.113.1", "10.0.0.5"]),
            ("true", "203.0.113.9", &["203.0.113.9"]),
            ("false", "10.0.0.5", &[]),
            ("false", "192.168.1.2", &[]),
            ("false", "10.0.0.240", &["10.0.0.240"]),
        ];

        for (public, listed, expected) in cases {
            let service = json!({
                "metadata": { "labels": { PUBLIC: public } },
                "spec": { "clusterIP": "10.43.0.5" },
                "status": { "loadBalancer": { "ingress": [{ "ip": listed }] } },
            });
            let json = aliases.apply(service.to_string().into_bytes());
            let served = net_pod::services::Service::read(&json).unwrap().unwrap();

            assert_eq!(served.balancer_ips, expected.iter().copied().map(ip).collect::<Vec<_>>(), "{service}");
            assert_eq!(served.private_only.is_some(), *public == "false");
        }
    }
}
