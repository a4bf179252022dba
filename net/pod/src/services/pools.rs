//! Addresses that this cluster gives to load balancers: those it answers for. Main type: [`Pools`].

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::frontend::Family;
use super::objects::Unreadable;

/// Ranges from a first to a last address, in order and apart from each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pools {
    ranges: Vec<(IpAddr, IpAddr)>,
}

impl Pools {
    /// Of ranges in any order, which may overlap.
    pub fn new(mut ranges: Vec<(IpAddr, IpAddr)>) -> Self {
        ranges.sort();
        let mut apart: Vec<(IpAddr, IpAddr)> = Vec::new();
        for (first, last) in ranges {
            match apart.last_mut().filter(|before| first <= before.1) {
                Some(before) => before.1 = last.max(before.1),
                None => apart.push((first, last)),
            }
        }
        Self { ranges: apart }
    }

    /// Reads what [`Pools::write`] wrote.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn read(json: &[u8]) -> Result<Self, Unreadable> {
        serde_json::from_slice(json).map_err(|source| Unreadable { kind: "list of pools", source })
    }

    /// As the data plane is told.
    pub fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Whether an address is one of them.
    pub fn contains(&self, address: IpAddr) -> bool {
        // Both ends are of one family, and all of IPv4 comes before all of IPv6.
        self.ranges.iter().any(|(first, last)| *first <= address && address <= *last)
    }

    /// A set of this family's, as nft writes it; `None` where there is none.
    pub(super) fn set(&self, family: Family) -> Option<String> {
        let ours = self.ranges.iter().filter(|(first, _)| Family::of(first) == family);
        let words = ours.map(|(first, last)| if first == last { first.to_string() } else { format!("{first}-{last}") });
        let words: Vec<String> = words.collect();
        (!words.is_empty()).then(|| format!("{{ {} }}", words.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_overlap_are_one() {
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
