//! Lets a node behind a NAT serve LoadBalancer Services at its private address.
//!
//! Their status lists only public addresses. But a packet to a mapped address arrives with the private one, and clients
//! on a home network use the private one too.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use api_json::{Value, json};
use membership::NodeId;

use crate::context::feed::Feed;

/// The addresses that stand for this node's private ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Aliases {
    /// The members' public addresses.
    public: BTreeSet<IpAddr>,
    /// This node's private addresses.
    own: Vec<IpAddr>,
}

impl Aliases {
    pub(super) fn of(feed: &Feed, id: NodeId) -> Self {
        let Some(own) = feed.member(id).filter(|own| feed.layout().hides(own)) else { return Self::default() };
        let public = feed.members.iter().flat_map(|member| member.public_addresses()).map(|address| address.ip());
        Self { public: public.collect(), own: own.addresses.iter().map(SocketAddr::ip).collect() }
    }

    /// Adds this node's addresses to a Service that is exposed on the members' addresses.
    pub(super) fn apply(&self, service: Vec<u8>) -> Vec<u8> {
        let add = || {
            let mut service: Value = serde_json::from_slice(&service).ok()?;
            let points = service.pointer_mut("/status/loadBalancer/ingress")?.as_array_mut()?;
            let listed: Vec<IpAddr> = points.iter().filter_map(|point| point["ip"].as_str()?.parse().ok()).collect();
            let is_exposed =
                |own: &&IpAddr| listed.iter().any(|ip| self.public.contains(ip) && ip.is_ipv4() == own.is_ipv4());
            points.extend(self.own.iter().filter(is_exposed).map(|ip| json!({ "ip": ip, "ipMode": "VIP" })));
            serde_json::to_vec(&service).ok()
        };
        (!self.own.is_empty()).then(add).flatten().unwrap_or(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_the_private_address_only_to_services_on_node_addresses() {
        let aliases =
            Aliases { public: ["203.0.113.1".parse().unwrap()].into(), own: vec!["10.0.0.5".parse().unwrap()] };
        for (ip, expected) in [("203.0.113.1", true), ("203.0.113.9", false)] {
            let service = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": ip }] } } });
            let applied = String::from_utf8(aliases.apply(service.to_string().into_bytes())).unwrap();
            assert_eq!(applied.contains("10.0.0.5"), expected, "{applied}");
        }
    }
}
