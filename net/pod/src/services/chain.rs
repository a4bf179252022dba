//! The chains that select an endpoint (one per endpoint count in use) and those that filter clients. They are created
//! on demand. Does no I/O.
//!
//! The packet mark carries the randomly chosen slot and, with session affinity, then the endpoint's ID. Only the first
//! packet of a connection passes through these chains. Conntrack handles the rest.

use net_cluster::key::sha256;

use super::frontend::Family;

/// Upper half of the packet mark if the client address is preserved. The lower half is the slot.
const PLAIN_MARK: u32 = 0x4d45_0000;

/// Upper half of the packet mark if the source is masqueraded to this node's overlay address.
pub(super) const MASQUERADE_MARK: u32 = 0x4d46_0000;

/// Like [`PLAIN_MARK`], for a client on this node, for which the frontend has separate endpoints.
const INSIDE_MARK: u32 = 0x4d47_0000;

/// Returns the upper half of the packet mark for a frontend's chain.
pub(super) fn base(masquerade: bool, inside: bool) -> u32 {
    match (masquerade, inside) {
        (true, _) => MASQUERADE_MARK,
        (false, true) => INSIDE_MARK,
        (false, false) => PLAIN_MARK,
    }
}

/// Returns the suffix of names that exist once per IP family.
pub(crate) fn digit(family: Family) -> char {
    match family {
        Family::V4 => '4',
        Family::V6 => '6',
    }
}

/// A fixed seed, so that hashing a client address gives the same result on every node.
const CLIENT_SEED: u32 = 0x6d65_7368;

/// A chain that frontends of the same kind share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Chain {
    /// Selects an endpoint.
    Serve(Serve),
    /// Filters by address.
    Fence(Fence),
}

impl Chain {
    /// Returns the chain's name.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Serve(serve) => serve.name(),
            Self::Fence(fence) => fence.name(),
        }
    }

    /// Returns the chain's rules.
    pub(super) fn rules(&self) -> Vec<String> {
        match self {
            Self::Serve(serve) => serve.rules(),
            Self::Fence(fence) => fence.rules(),
        }
    }
}

/// Drops the new connections to a frontend for which none of its rules returns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fence {
    pub(super) family: Family,
    /// In nft syntax.
    pub(super) rules: Vec<String>,
}

impl Fence {
    pub(super) fn name(&self) -> String {
        let digest = sha256(&[self.rules.join("\n").as_bytes()]);
        let digits: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        format!("fence{}_{digits}", digit(self.family))
    }

    fn rules(&self) -> Vec<String> {
        self.rules.iter().cloned().chain(["drop".to_owned()]).collect()
    }
}

/// Selects one of a fixed number of endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Serve {
    pub(super) family: Family,
    /// Whether the frontend is a NodePort.
    pub(super) node_port: bool,
    /// Whether to masquerade to the overlay address.
    pub(super) masquerade: bool,
    /// Whether the chain is for clients on this node, which have separate endpoints.
    pub(super) inside: bool,
    /// The session affinity timeout.
    pub(super) affinity_seconds: Option<u32>,
    /// The number of endpoints.
    pub(super) endpoints: usize,
}

impl Serve {
    fn name(&self) -> String {
        let node = if self.node_port { "node_" } else { "" };
        let role = match (self.masquerade, self.inside) {
            (true, _) => "masquerade",
            (false, true) => "inside",
            (false, false) => "serve",
        };
        let sticky = self.affinity_seconds.map(|seconds| format!("_for_{seconds}")).unwrap_or_default();
        format!("{node}{role}{}_{}{sticky}", digit(self.family), self.endpoints)
    }

    /// Renders the rules, which draw a slot into the packet mark and translate the packet to that slot's endpoint. With
    /// session affinity, the slot is mapped to an endpoint ID, which is remembered for the client.
    pub(super) fn rules(&self) -> Vec<String> {
        let digit = digit(self.family);
        let ip = header(self.family);
        let frontend = frontend_key(self.family, self.node_port);
        let base = base(self.masquerade, self.inside);
        let draw = format!("meta mark set numgen random mod {} offset {base}", self.endpoints);
        let dnat = format!("meta l4proto {{ tcp, udp, sctp }} dnat {ip} addr . port to {frontend} . meta mark map");

        let Some(seconds) = self.affinity_seconds else {
            return vec![draw, format!("{dnat} @slots{digit}")];
        };
        if !tracks_affinity(self.family) {
            let draw =
                format!("meta mark set jhash {ip} saddr mod {} seed {CLIENT_SEED} offset {base}", self.endpoints);
            return vec![draw, format!("{dnat} @slots{digit}")];
        }

        // nft accepts a masked address only as the first part of a concatenation.
        let client = format!("{frontend} . {ip} saddr");
        let remember = format!("@affinity{digit} {{ {client} timeout {seconds}s : meta mark }}");
        let draw = format!("{draw} meta mark set {frontend} . meta mark map @ids{digit}");
        let dnat = format!("{dnat} @sticky{digit}");
        vec![
            // Try the client's previous endpoint. If it is gone, the last map lookup fails and the next rule runs.
            format!("meta mark set {client} map @affinity{digit} update {remember} {dnat}"),
            // Otherwise draw an endpoint, and replace the client's entry.
            format!("{draw} delete @affinity{digit} {{ {client} : meta mark }} add {remember} {dnat}"),
            // The affinity map is full.
            format!("{draw} {dnat}"),
        ]
    }
}

/// Returns whether session affinity is tracked per client. An IPv6 key is too long for nft up to 1.0.6, which would
/// crash. IPv6 clients are hashed by address instead, which is stable while the endpoints do not change.
pub(super) fn tracks_affinity(family: Family) -> bool {
    family == Family::V4
}

/// Returns nft's name for the IP header.
pub(crate) fn header(family: Family) -> &'static str {
    match family {
        Family::V4 => "ip",
        Family::V6 => "ip6",
    }
}

/// Returns the nft expression for a packet's frontend key. For a NodePort, the address is masked to zero.
pub(super) fn frontend_key(family: Family, node_port: bool) -> String {
    let zero = if node_port { format!(" & {}", family.unspecified()) } else { String::new() };
    format!("{} daddr{zero} . meta l4proto . th dport", header(family))
}
