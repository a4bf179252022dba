//! Chooses the addresses that commands probe or print. A private address works only at its own site: at another site,
//! it may belong to an unrelated machine.

use std::net::SocketAddr;

use membership_core::reachability::{Layout, is_private};
use membership_core::{Member, NodeId, Role};

/// The members' addresses, as seen from one member.
pub(super) struct AddressView<'a> {
    own: &'a Member,
    members: &'a [Member],
    layout: Layout,
}

impl<'a> AddressView<'a> {
    /// Returns the view from the member `own`, or `None` if it is not a member.
    pub(super) fn of(own: NodeId, members: &'a [Member]) -> Option<Self> {
        let own = members.iter().find(|member| member.id == own)?;
        Some(Self { own, members, layout: Layout::of(members.iter()) })
    }

    /// Returns whether this node can dial a member at one of the member's recorded addresses.
    fn reaches(&self, member: &Member, address: SocketAddr) -> bool {
        let is_private = is_private(address.ip());
        let works_everywhere = !member.is_closed() && (self.layout != Layout::Internet || !is_private);
        let is_on_same_network = is_private && self.layout.hides(self.own) && self.own.site() == member.site();

        member.id == self.own.id || works_everywhere || is_on_same_network
    }

    /// Returns whether this node's traffic to a member needs neither a relay nor hole punching.
    pub(super) fn dials_plainly(&self, member: &Member) -> bool {
        if !self.own.is_closed() && !member.is_closed() {
            return true;
        }

        self.own.site() == member.site() && member.addresses.iter().any(|address| self.reaches(member, *address))
    }

    /// Returns the first of a member's API addresses that this node can dial.
    pub(super) fn api_address(&self, member: &Member) -> Option<SocketAddr> {
        member.api_addresses.iter().copied().find(|address| self.reaches(member, *address))
    }

    /// Returns whether either end of the path to a member is on a metered line.
    pub(super) fn is_metered(&self, member: &Member) -> bool {
        self.own.reachability.metered || member.reachability.metered
    }

    /// Returns whether a member's API port must be open to this node. Between sites, only the two UDP ports must.
    pub(super) fn needs_api_port(&self, member: &Member) -> bool {
        // A member is in the default site until it has measured its own.
        let is_neighbor = self.own.site() == member.site() && self.own.is_closed() == member.is_closed();
        self.layout == Layout::Flat || is_neighbor
    }

    /// Returns the names and API addresses of the other members, for a kubeconfig. Addresses that work from here come
    /// first, then mapped public ones, whose API port may be closed. Voters come first within each group, because they
    /// serve requests without forwarding.
    pub(super) fn api_servers(&self) -> Vec<(&'a str, SocketAddr)> {
        // The tuple sorts by the kind of address, then voters first, then by name.
        let ranked = |member: &'a Member| {
            let recorded = *member.api_addresses.first()?;
            let mapped = member.public_addresses().first().map(|public| SocketAddr::new(public.ip(), recorded.port()));
            let (rank, address) = match (self.api_address(member), mapped) {
                (Some(address), _) => (0, address),
                (None, Some(address)) => (1, address),
                (None, None) => (2, recorded),
            };
            Some((rank, member.role != Role::Voter, member.name.as_str(), address))
        };

        let mut servers: Vec<_> = self.others().filter_map(ranked).collect();
        servers.sort_unstable();
        servers.into_iter().map(|(_, _, name, address)| (name, address)).collect()
    }

    /// Returns an address that a machine at any site can join through, if this node's own address is not one.
    pub(super) fn join_address(&self, is_live: impl Fn(NodeId) -> bool) -> Option<SocketAddr> {
        if self.layout != Layout::Internet && !self.own.is_closed() {
            return None;
        }

        let from_outside = |member: &Member| match self.layout {
            Layout::Internet => member.public_addresses().first().copied(),
            Layout::Flat | Layout::Private => member.addresses.first().copied().filter(|_| !member.is_closed()),
        };

        let mut others: Vec<_> = self.others().collect();
        // `false` sorts first, so reachable members come first, and among them relays and then voters.
        others.sort_by_key(|member| (!is_live(member.id), !member.is_relay(), member.role != Role::Voter));
        std::iter::once(self.own).chain(others).find_map(from_outside)
    }

    fn others(&self) -> impl Iterator<Item = &'a Member> {
        self.members.iter().filter(|member| member.id != self.own.id)
    }
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn member(id: u64, name: &str, ip: &str, reachability: Value) -> Member {
        let record = json!({
            "id": NodeId(id), "name": name, "key": "00".repeat(32), "role": "voter", "reachability": reachability,
            "addresses": [format!("{ip}:7443")], "apiAddresses": [format!("{ip}:6443")],
        });
        api_json::from_value(record).unwrap()
    }

    /// Two homes with the same subnet, a cloud machine with a mapped address, and a public server.
    fn sites() -> Vec<Member> {
        vec![
            member(1, "a1", "192.168.1.1", json!({ "barrier": "nat", "site": "a" })),
            member(2, "a2", "192.168.1.2", json!({ "barrier": "nat", "site": "a" })),
            member(3, "b1", "192.168.1.3", json!({ "barrier": "strictNat", "site": "b" })),
            member(4, "cloud", "10.0.0.4", json!({ "public": ["203.0.113.4:7443"], "site": "cloud" })),
            member(5, "server", "203.0.113.5", json!({})),
        ]
    }

    fn lan() -> Vec<Member> {
        vec![member(1, "n1", "10.0.0.1", json!({ "site": "x" })), member(2, "n2", "10.0.0.2", json!({}))]
    }

    #[test]
    fn private_api_addresses_are_dialed_only_within_their_site() {
        let dialed = |own, members: &[Member]| {
            let view = AddressView::of(NodeId(own), members).unwrap();
            let names = members.iter().filter(|member| view.api_address(member).is_some());
            names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(dialed(1, &sites()), "a1 a2 server");
        assert_eq!(dialed(3, &sites()), "b1 server");
        assert_eq!(dialed(4, &sites()), "cloud server");
        assert_eq!(dialed(1, &lan()), "n1 n2");

        // A member is in the default site until it has measured its own.
        let mut unmeasured = sites();
        unmeasured[0].reachability.site.clear();
        assert_eq!(dialed(5, &unmeasured), "server");
    }

    #[test]
    fn api_port_may_be_closed_between_sites() {
        for (members, expected) in [(sites(), "a1 a2"), (lan(), "n1 n2")] {
            let view = AddressView::of(NodeId(1), &members).unwrap();
            let needed = members.iter().filter(|member| view.needs_api_port(member));
            assert_eq!(needed.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn kubeconfig_lists_addresses_of_other_sites_last() {
        let members = sites();
        let servers = AddressView::of(NodeId(2), &members).unwrap().api_servers();
        let servers: Vec<_> = servers.iter().map(|(name, address)| format!("{name} {address}")).collect();
        let expected =
            ["a1 192.168.1.1:6443", "server 203.0.113.5:6443", "cloud 203.0.113.4:6443", "b1 192.168.1.3:6443"];
        assert_eq!(servers, expected);
    }

    #[test]
    fn join_address_works_from_outside() {
        let check = |own, members: &[Member], down, expected: Option<&str>| {
            let address = AddressView::of(NodeId(own), members).unwrap().join_address(|id| id != NodeId(down));
            assert_eq!(address.map(|address| address.to_string()).as_deref(), expected, "from {own}");
        };
        check(1, &lan(), 0, None);
        check(4, &sites(), 0, Some("203.0.113.4:7443"));
        check(5, &sites(), 0, Some("203.0.113.5:7443"));
        check(1, &sites(), 4, Some("203.0.113.5:7443"));
        check(1, &sites(), 5, Some("203.0.113.4:7443"));
        check(1, &sites()[..3], 0, None);
        check(3, &[lan(), sites()[2..3].to_vec()].concat(), 0, Some("10.0.0.1:7443"));
    }
}
