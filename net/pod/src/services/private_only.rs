//! Keeps the NodePorts of a private Service off the node's public addresses. Does no I/O.
//!
//! The filter lists private ranges instead of the node's public addresses, so it also covers addresses that the cluster
//! does not know, such as a home machine's global IPv6 address.

use std::net::IpAddr;

use serde::Deserialize;

use super::chain::{Fence, header};
use super::frontend::Family;
use super::skeleton::{NodeNetwork, ranges};

/// RFC 1918, RFC 6598 and link-local addresses.
const PRIVATE_V4: &str = "{ 10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16 }";

/// RFC 4193 and link-local addresses.
const PRIVATE_V6: &str = "{ fc00::/7, fe80::/10 }";

/// The limit that the control process adds to a private Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct PrivateOnly {
    /// The node's private addresses at which a NAT delivers packets from the internet.
    mapped: Vec<IpAddr>,
}

impl PrivateOnly {
    /// Returns the filter that admits this node and its pods, and other clients only at private addresses that are not
    /// `mapped`.
    pub(super) fn fence(&self, family: Family, network: &NodeNetwork) -> Fence {
        let ip = header(family);
        let mut rules = vec!["fib saddr type local return".to_owned()];
        if let Some(pods) = ranges(&network.own_pods, family) {
            rules.push(format!("{ip} saddr {pods} return"));
            rules.push(format!("{ip} daddr {pods} return"));
        }

        let mapped = self.mapped.iter().filter(|address| Family::of(address) == family);
        rules.extend(mapped.map(|address| format!("{ip} daddr {address} drop")));

        let private = match family {
            Family::V4 => PRIVATE_V4,
            Family::V6 => PRIVATE_V6,
        };
        rules.push(format!("{ip} daddr {private} return"));
        Fence { family, rules }
    }
}
