//! The address pools from which this cluster assigns and announces load balancer addresses.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::frontend::Family;
use super::objects::ObjectParseError;

/// Sorted, non-overlapping, inclusive address ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pools {
    ranges: Vec<(IpAddr, IpAddr)>,
}

impl Pools {
    /// Sorts the ranges and merges those that overlap.
    pub fn new(mut ranges: Vec<(IpAddr, IpAddr)>) -> Self {
        ranges.sort();

        let mut merged: Vec<(IpAddr, IpAddr)> = Vec::new();
        for (first, last) in ranges {
            match merged.last_mut() {
                Some((_, end)) if first <= *end => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Self { ranges: merged }
    }

    /// Parses the output of [`Pools::write`].
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Self, ObjectParseError> {
        serde_json::from_slice(json).map_err(|source| ObjectParseError { kind: "list of pools", source })
    }

    /// Encodes the pools as JSON for the data plane.
    pub fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns whether there are no ranges.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns whether `address` is in a pool.
    pub fn contains(&self, address: IpAddr) -> bool {
        // Both ends of a range have the same family, and all IPv4 addresses sort before IPv6.
        self.ranges.iter().any(|(first, last)| *first <= address && address <= *last)
    }

    /// Renders this family's ranges as an nft set, or returns `None` if there are none.
    pub(super) fn set(&self, family: Family) -> Option<String> {
        let ours = self.ranges.iter().filter(|(first, _)| Family::of(first) == family);
        let items = ours.map(|(first, last)| if first == last { first.to_string() } else { format!("{first}-{last}") });
        let items: Vec<String> = items.collect();
        (!items.is_empty()).then(|| format!("{{ {} }}", items.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_overlapping_ranges() {
        let range = |first: &str, last: &str| (first.parse().unwrap(), last.parse().unwrap());
        let pools = Pools::new(vec![
            range("fd00::1", "fd00::1"),
            range("10.0.0.5", "10.0.0.9"),
            range("10.0.0.1", "10.0.0.6"),
            range("10.0.0.2", "10.0.0.3"),
            range("10.0.1.1", "10.0.1.1"),
        ]);

        assert_eq!(pools.set(Family::V4).as_deref(), Some("{ 10.0.0.1-10.0.0.9, 10.0.1.1 }"));
        assert_eq!(pools.set(Family::V6).as_deref(), Some("{ fd00::1 }"));

        let contains = |text: &str| pools.contains(text.parse().unwrap());
        assert!(contains("10.0.0.4") && !contains("10.0.0.10") && contains("fd00::1") && !contains("::1"));
        assert_eq!(Pools::read(&pools.write()).unwrap(), pools);
        assert_eq!((Pools::default().set(Family::V4), Pools::default().is_empty()), (None, true));
    }
}
