//! The node addresses that receive ingress traffic, and the ports on them that Services have taken.
//!
//! A LoadBalancer Service that uses a node's own address gets its ports, because its user requested exactly those. All
//! other ports belong to the ingress proxy.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::Name;

/// Maximum addresses listed in a message. The rest are counted.
const MAX_LISTED: usize = 3;

/// An address of a node that serves ingress traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressAddress {
    /// The IP address.
    pub ip: String,
    /// Ports that lead to a Service instead of the proxy.
    pub taken: BTreeMap<u16, Name>,
}

impl IngressAddress {
    /// Returns whether requests on this port reach the proxy.
    #[must_use]
    pub fn is_open(&self, port: u16) -> bool {
        !self.taken.contains_key(&port)
    }
}

/// Describes which Services have taken these ports on which addresses, with a suggested fix. Returns `None` if there is
/// no conflict.
#[must_use]
pub fn describe_conflicts(addresses: &[IngressAddress], ports: &[u16]) -> Option<String> {
    let mut conflicts: BTreeMap<&Name, Conflict<'_>> = BTreeMap::new();
    for address in addresses {
        for (port, service) in address.taken.iter().filter(|(port, _)| ports.contains(port)) {
            let conflict = conflicts.entry(service).or_default();
            conflict.ports.insert(*port);
            conflict.ips.insert(&address.ip);
        }
    }
    if conflicts.is_empty() {
        return None;
    }

    let descriptions: Vec<String> = conflicts.iter().map(|(service, conflict)| conflict.describe(service)).collect();
    Some(format!(
        "{}: set pools in ConfigMap kube-system/mesh-load-balancer, so that the Service gets its own address",
        descriptions.join("; ")
    ))
}

/// The ports and addresses that one Service has taken.
#[derive(Default)]
struct Conflict<'a> {
    ports: BTreeSet<u16>,
    ips: BTreeSet<&'a str>,
}

impl Conflict<'_> {
    fn describe(&self, service: &Name) -> String {
        let ports: Vec<String> = self.ports.iter().map(u16::to_string).collect();
        let listed: Vec<&str> = self.ips.iter().copied().take(MAX_LISTED).collect();
        let more = match self.ips.len() - listed.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };

        let Name { namespace, name } = service;
        format!("port {} of {}{more} is used by Service {namespace}/{name}", ports.join(" and "), listed.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_message_names_service_and_fix() {
        let taken = |ports: &[u16]| ports.iter().map(|port| (*port, Name::new("a", "nginx"))).collect();
        let at = |last: u8, ports| IngressAddress { ip: format!("10.0.0.{last}"), taken: taken(ports) };
        let all = [at(1, &[80, 443]), at(2, &[80]), at(3, &[80]), at(4, &[80]), at(5, &[])];
        assert_eq!((describe_conflicts(&all, &[81]), describe_conflicts(&all[4..], &[80])), (None, None));
        let description = describe_conflicts(&all, &[80, 443]).expect("words");
        assert!(
            description.starts_with(
                "port 80 and 443 of 10.0.0.1, 10.0.0.2, 10.0.0.3 and 1 more is used by Service a/nginx: set pools"
            ),
            "{description}"
        );
        assert!(!all[0].is_open(443) && all[1].is_open(443));
    }
}
