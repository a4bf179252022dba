//! Longest-prefix matching, to find the node that owns an address. Does no I/O.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use ipnet::IpNet;

/// Maps prefixes to values. A lookup costs one hash per distinct prefix length, and a cluster has one or two.
#[derive(Debug)]
pub(super) struct Routes<T> {
    /// Keyed by prefix length. The longest is searched first.
    v4: BTreeMap<u8, HashMap<IpAddr, T>>,
    v6: BTreeMap<u8, HashMap<IpAddr, T>>,
}

impl<T> Default for Routes<T> {
    fn default() -> Self {
        Self { v4: BTreeMap::new(), v6: BTreeMap::new() }
    }
}

impl<T> Routes<T> {
    /// Inserts a prefix and returns the previous value for exactly that prefix.
    pub(super) fn insert(&mut self, range: IpNet, value: T) -> Option<T> {
        let lengths = match range {
            IpNet::V4(_) => &mut self.v4,
            IpNet::V6(_) => &mut self.v6,
        };
        lengths.entry(range.prefix_len()).or_default().insert(range.network(), value)
    }

    /// Returns the value of the longest prefix that contains `address`.
    pub(super) fn find(&self, address: IpAddr) -> Option<&T> {
        let lengths = match address {
            IpAddr::V4(_) => &self.v4,
            IpAddr::V6(_) => &self.v6,
        };
        lengths.iter().rev().find_map(|(length, ranges)| {
            let range = IpNet::new(address, *length).ok()?;
            ranges.get(&range.network())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_wins() {
        let mut routes = Routes::default();
        for (range, name) in
            [("10.42.0.0/16", "all"), ("10.42.1.0/24", "one"), ("10.42.1.9/32", "host"), ("fd00::/48", "six")]
        {
            assert_eq!(routes.insert(range.parse().unwrap(), name), None);
        }
        for (address, expect) in [
            ("10.42.1.9", Some("host")),
            ("10.42.1.8", Some("one")),
            ("10.42.2.8", Some("all")),
            ("10.43.0.1", None),
            ("fd00::1", Some("six")),
            ("::1", None),
        ] {
            assert_eq!(routes.find(address.parse().unwrap()).copied(), expect, "{address}");
        }
        assert_eq!(routes.insert("10.42.1.0/24".parse().unwrap(), "other"), Some("one"));
    }
}
