//! The chains that choose an endpoint, one for each number of endpoints in use, and those that keep clients out. Made when first needed. Pure.
//! Main type: [`Chain`].
//!
//! A packet's mark carries the slot drawn, and then for a client that sticks the endpoint's number. Only the first packet
//! of a connection comes here; connection tracking treats the others alike.

use super::frontend::Family;
use net_cluster::key::sha256;

/// Upper half of a packet's mark that says: endpoints see the client's own address. The lower half is a slot.
const PLAIN_MARK: u32 = 0x4d45_0000;

/// Upper half of a packet's mark that says: endpoints see this node's overlay address.
pub(super) const MASQUERADE_MARK: u32 = 0x4d46_0000;

/// Upper half of a packet's mark that says: as [`PLAIN_MARK`], and the client is of this node, which the front treats otherwise.
const INSIDE_MARK: u32 = 0x4d47_0000;

/// Upper half of the mark of packets that a front's chain chooses an endpoint for.
pub(super) fn base(masquerade: bool, inside: bool) -> u32 {
    match (masquerade, inside) {
        (true, _) => MASQUERADE_MARK,
        (false, true) => INSIDE_MARK,
        (false, false) => PLAIN_MARK,
    }
}

/// Suffix of the names that exist once a family.
pub(crate) fn digit(family: Family) -> char {
    match family {
        Family::V4 => '4',
        Family::V6 => '6',
    }
}

/// Makes the choice by a client's address the same on every node.
const CLIENT_SEED: u32 = 0x6d65_7368;

/// A chain that fronts of the same sort share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Chain {
    /// Chooses an endpoint.
    Serve(Serve),
    /// Lets only some clients pass.
    Fence(Fence),
}

impl Chain {
    /// Its name in the table.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Serve(serve) => serve.name(),
            Self::Fence(fence) => fence.name(),
        }
    }

    /// Its rules, one a line.
    pub(super) fn rules(&self) -> Vec<String> {
        match self {
            Self::Serve(serve) => serve.rules(),
            Self::Fence(fence) => fence.rules(),
        }
    }
}

/// Lets clients of these ranges pass, and no others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fence {
    pub(super) family: Family,
    /// As nft writes them, sorted.
    pub(super) ranges: Vec<String>,
}

impl Fence {
    pub(super) fn name(&self) -> String {
        let digest = sha256(&[self.ranges.join(" ").as_bytes()]);
        let digits: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        format!("fence{}_{digits}", digit(self.family))
    }

    fn rules(&self) -> Vec<String> {
        let pass = |range: &String| format!("{} saddr {range} return", header(self.family));
        self.ranges.iter().map(pass).chain(["drop".to_owned()]).collect()
    }
}

/// Chooses one of so many endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Serve {
    /// Of the addresses.
    pub(super) family: Family,
    /// The client asked a port of a node.
    pub(super) node_port: bool,
    /// Endpoints see the overlay address.
    pub(super) masquerade: bool,
    /// For clients of this node, which the front treats otherwise.
    pub(super) inside: bool,
    /// How long a client sticks.
    pub(super) affinity_seconds: Option<u32>,
    /// How many there are to choose from.
    pub(super) endpoints: usize,
}

impl Serve {
    fn name(&self) -> String {
        let node = if self.node_port { "node_" } else { "" };
        let what = match (self.masquerade, self.inside) {
            (true, _) => "masquerade",
            (false, true) => "inside",
            (false, false) => "serve",
        };
        let sticky = self.affinity_seconds.map(|seconds| format!("_for_{seconds}")).unwrap_or_default();
        format!("{node}{what}{}_{}{sticky}", digit(self.family), self.endpoints)
    }

    pub(super) fn rules(&self) -> Vec<String> {
        let (digit, ip) = (digit(self.family), header(self.family));
        let frontend = front_of(self.family, self.node_port);
        let base = base(self.masquerade, self.inside);
        let draw = format!("meta mark set numgen random mod {} offset {base}", self.endpoints);
        let to = format!("meta l4proto {{ tcp, udp, sctp }} dnat {ip} addr . port to {frontend} . meta mark map");
        let Some(seconds) = self.affinity_seconds else {
            return vec![draw, format!("{to} @slots{digit}")];
        };
        if !remembers(self.family) {
            let draw =
                format!("meta mark set jhash {ip} saddr mod {} seed {CLIENT_SEED} offset {base}", self.endpoints);
            return vec![draw, format!("{to} @slots{digit}")];
        }
        // In this order: the language takes a masked address only at the first place.
        let client = format!("{frontend} . {ip} saddr");
        let remember = format!("@affinity{digit} {{ {client} timeout {seconds}s : meta mark }}");
        let draw = format!("{draw} meta mark set {frontend} . meta mark map @ids{digit}");
        let to = format!("{to} @sticky{digit}");
        vec![
            // Whom it had. If that endpoint serves no more, the last map holds it not, and the next rule runs.
            format!("meta mark set {client} map @affinity{digit} update {remember} {to}"),
            format!("{draw} delete @affinity{digit} {{ {client} : meta mark }} add {remember} {to}"),
            // There is no room to remember one more client.
            format!("{draw} {to}"),
        ]
    }
}

/// Whether clients that stick are remembered. The key of an IPv6 client is too long for nft up to 1.0.6, which would fall over: its
/// endpoint is chosen by its address alone, for as long as the endpoints stay.
pub(super) fn remembers(family: Family) -> bool {
    family == Family::V4
}

/// The header's name in nft's language.
pub(crate) fn header(family: Family) -> &'static str {
    match family {
        Family::V4 => "ip",
        Family::V6 => "ip6",
    }
}

/// The packet's part of a key that is a front. For a node's port the address is made zero.
pub(super) fn front_of(family: Family, node_port: bool) -> String {
    let zero = if node_port { format!(" & {}", family.unspecified()) } else { String::new() };
    format!("{} daddr{zero} . meta l4proto . th dport", header(family))
}
