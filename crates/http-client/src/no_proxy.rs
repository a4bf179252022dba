//! Matches servers against `NO_PROXY`, with the syntax of <https://pkg.go.dev/golang.org/x/net/http/httpproxy>.
//!
//! hyper-util's matcher lacks ports and `*.` prefixes, and its `*` does not match IP addresses.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::Origin;

/// The servers that are reached without a proxy.
#[derive(Debug)]
pub struct NoProxy(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    hosts: Hosts,
    port: Option<u16>,
}

#[derive(Debug)]
enum Hosts {
    All,
    Network(IpNet),
    DomainAndSubdomains(String),
    Subdomains(String),
}

impl NoProxy {
    /// Parses a comma-separated list. A malformed entry matches nothing.
    pub fn parse(list: &str) -> Self {
        Self(list.to_ascii_lowercase().split(',').map(str::trim).filter_map(Entry::parse).collect())
    }

    /// Returns whether any entry matches the server.
    pub fn matches(&self, server: &Origin) -> bool {
        self.0.iter().any(|entry| entry.port.is_none_or(|port| port == server.port) && entry.hosts.contains(server))
    }
}

impl Entry {
    fn parse(text: &str) -> Option<Self> {
        // The colons of an IPv6 address do not start a port.
        if let Some(network) = parse_network(text) {
            return Some(Self { hosts: Hosts::Network(network), port: None });
        }

        match text.rsplit_once(':') {
            Some((host, port)) => Some(Self { hosts: Hosts::parse(host)?, port: Some(port.parse().ok()?) }),
            None => Some(Self { hosts: Hosts::parse(text)?, port: None }),
        }
    }
}

impl Hosts {
    fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::All);
        }
        if let Some(network) = parse_network(text) {
            return Some(Self::Network(network));
        }
        if let Some(domain) = text.strip_prefix("*.") {
            return Some(Self::Subdomains(domain.to_owned()));
        }

        // Unlike in Go, `.example.com` includes `example.com`, as it does in curl and in release 0.2.0.
        let domain = text.trim_start_matches('.');
        (!domain.is_empty()).then(|| Self::DomainAndSubdomains(domain.to_owned()))
    }

    fn contains(&self, server: &Origin) -> bool {
        let is_below = |domain: &str| server.host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));

        match (self, server.ip()) {
            (Self::All, _) => true,
            (Self::Network(network), Some(ip)) => network.contains(&ip),
            (Self::DomainAndSubdomains(domain), None) => server.host == *domain || is_below(domain),
            (Self::Subdomains(domain), None) => is_below(domain),
            _ => false,
        }
    }
}

fn parse_network(text: &str) -> Option<IpNet> {
    let address = text.trim_matches(['[', ']']).parse::<IpAddr>();
    address.map(IpNet::from).or_else(|_| text.parse()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_names_addresses_and_ports() {
        for (list, server, expected) in [
            ("", "a.test", false),
            (" , .,:443", "a.test.", false),
            ("*", "192.0.2.1", true),
            ("b.test, A.Test ", "a.TEST", true),
            ("a.test", "x.a.test", true),
            ("a.test", "xa.test", false),
            (".a.test", "a.test", true),
            ("*.a.test", "a.test", false),
            ("*.a.test", "x.y.a.test", true),
            ("a.test:443", "a.test", true),
            ("a.test:443", "a.test:5000", false),
            ("a.test:x", "a.test", false),
            ("192.0.2.7/24", "192.0.2.1:5000", true),
            ("192.0.2.0/25", "192.0.2.200", false),
            ("192.0.2.0/24", "[::ffff:192.0.2.1]", true),
            ("192.0.2.1:5000", "192.0.2.1:5000", true),
            ("2.1", "192.0.2.1", false),
            ("2001:db8::/32", "[2001:db8::1]", true),
            ("2001:db8::1", "[2001:db8:0::1]", true),
            ("[2001:db8::1]:443", "[2001:db8::1]", true),
            ("[2001:db8::1]:80", "[2001:db8::1]", false),
        ] {
            let origin = Origin::of(&format!("https://{server}").parse().unwrap()).unwrap();
            assert_eq!(NoProxy::parse(list).matches(&origin), expected, "{list:?} {server}");
        }
    }
}
