//! Whether other members can dial a member, and at which public address (ADR 104).
//!
//! A member is *open* if others can dial it, and *closed* otherwise. Open members relay for closed ones. Only these
//! stable facts are replicated; round trips and NAT mappings are not.

use std::net::{IpAddr, SocketAddr};

pub use membership_types::reachability::{Barrier, Reachability};

use crate::Member;
use crate::addresses::{ADDRESSES_MAX, AddressError, AddressPolicy};

/// Checks the public addresses that a member requests.
///
/// # Errors
/// Returns the first address that no member can have.
pub fn validate(reachability: &Reachability, policy: AddressPolicy<'_>) -> Result<(), AddressError> {
    if reachability.public.len() > ADDRESSES_MAX {
        return Err(AddressError::TooMany);
    }
    reachability.public.iter().try_for_each(|address| policy.check(*address))
}

/// Returns whether an address has no meaning outside its own network: RFC 1918, RFC 6598, RFC 4193, loopback or
/// link-local.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10, which carrier-grade NATs use.
            let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local(),
    }
}

impl Member {
    /// Returns whether other members cannot dial this one.
    pub fn is_closed(&self) -> bool {
        self.reachability.barrier.is_some()
    }

    /// Returns whether it relays for closed members.
    pub fn is_relay(&self) -> bool {
        !self.is_closed() && !self.reachability.no_relay
    }

    /// Returns the control addresses at which it can be dialed from the internet.
    pub fn public_addresses(&self) -> Vec<SocketAddr> {
        if self.is_closed() {
            return Vec::new();
        }
        if !self.reachability.public.is_empty() {
            return self.reachability.public.clone();
        }

        self.addresses.iter().copied().filter(|address| !is_private(address.ip())).collect()
    }

    /// Returns whether an unmetered member can relay in place of this one.
    pub fn has_substitute_relay<'a>(&self, members: impl Iterator<Item = &'a Self>) -> bool {
        let is_public = |member: &Self| !member.public_addresses().is_empty();
        let mut relays = members.filter(|other| other.id != self.id && other.is_relay() && !other.reachability.metered);

        // A relay without a public address can stand in only for another one without.
        relays.any(|relay| is_public(relay) || !is_public(self))
    }

    /// Returns whether it should receive the Raft log only if the quorum needs it.
    pub(crate) fn avoids_log(&self) -> bool {
        self.reachability.metered && self.voter != crate::VoterPreference::Prefer
    }

    /// Returns whether most of its paths to closed members are relayed or use TCP.
    pub(crate) fn is_poorly_connected(&self) -> bool {
        matches!(self.reachability.barrier, Some(Barrier::StrictNat | Barrier::UdpBlocked))
    }
}

/// Which of the members' own addresses work throughout a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Every member reaches every other at its own address.
    Flat,
    /// Some members are closed, and the open ones share a private network.
    Private,
    /// The members meet on the internet, where no private address works.
    Internet,
}

impl Layout {
    /// Determines the layout from all members.
    pub fn of<'a>(mut members: impl Iterator<Item = &'a Member> + Clone) -> Self {
        if !members.clone().any(|member| member.is_closed() || !member.reachability.public.is_empty()) {
            return Self::Flat;
        }

        if members.any(|member| !member.public_addresses().is_empty()) { Self::Internet } else { Self::Private }
    }

    /// Returns whether some member cannot reach this member's own address.
    pub fn hides(self, member: &Member) -> bool {
        let has_only_private = || member.addresses.iter().all(|address| is_private(address.ip()));
        member.is_closed() || (self == Self::Internet && has_only_private())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Role, fixture};

    fn member(address: &str, barrier: Option<Barrier>, public: &[&str]) -> Member {
        let at = |ip: &str| SocketAddr::new(ip.parse().unwrap(), 7443);
        let public = public.iter().map(|ip| at(ip)).collect();
        let reachability = Reachability { barrier, public, ..Reachability::default() };
        Member { addresses: vec![at(address)], reachability, ..fixture::member(1, Role::Worker) }
    }

    #[test]
    fn hides_addresses_that_some_member_cannot_reach() {
        let lan = member("10.0.0.1", None, &[]);
        let server = member("203.0.113.1", None, &[]);
        let home = member("192.168.1.2", Some(Barrier::Nat), &[]);
        let mapped = member("10.0.0.2", None, &["203.0.113.2"]);
        let firewalled = member("203.0.113.3", Some(Barrier::Firewall), &[]);

        let rows: &[(&[&Member], Layout, &[bool])] = &[
            (&[&lan, &server], Layout::Flat, &[false, false]),
            (&[&lan, &home], Layout::Private, &[false, true]),
            (&[&server, &home, &firewalled], Layout::Internet, &[false, true, true]),
            (&[&mapped, &lan, &home], Layout::Internet, &[true, true, true]),
        ];

        for (members, layout, hidden) in rows {
            assert_eq!(Layout::of(members.iter().copied()), *layout);
            assert_eq!(members.iter().map(|member| layout.hides(member)).collect::<Vec<_>>(), *hidden, "{layout:?}");
        }
    }

    #[test]
    fn only_an_unmetered_public_member_substitutes_for_a_public_relay() {
        let relay = member("203.0.113.1", None, &[]);
        for (ip, metered, expected) in
            [("203.0.113.2", false, true), ("203.0.113.2", true, false), ("10.0.0.2", false, false)]
        {
            let mut other = Member { id: crate::NodeId(99), ..member(ip, None, &[]) };
            other.reachability.metered = metered;

            assert_eq!(relay.has_substitute_relay([&relay, &other].into_iter()), expected, "{ip} {metered}");
        }
    }

    #[test]
    fn classifies_private_addresses() {
        for (ip, expected) in [
            ("172.31.0.1", true),
            ("100.127.0.1", true),
            ("100.128.0.1", false),
            ("fd00::1", true),
            ("2001:db8::1", false),
        ] {
            assert_eq!(is_private(ip.parse().unwrap()), expected, "{ip}");
        }
    }

    #[test]
    fn stored_form_is_stable_and_absent_by_default() {
        assert!(!serde_json::to_string(&member("10.0.0.1", None, &[])).unwrap().contains("reachability"));

        let stored = r#"{"barrier":"strictNat","public":["203.0.113.2:7443"],"noRelay":true,"site":"n2"}"#;
        let read: Reachability = serde_json::from_str(stored).unwrap();
        assert_eq!((read.barrier, serde_json::to_string(&read).unwrap().as_str()), (Some(Barrier::StrictNat), stored));
    }
}
