//! Parses nftables notifications. See the kernel's `include/uapi/linux/netfilter/nf_tables.h`. Does no I/O.

use netlink_packet_core::{NetlinkBuffer, NlasIterator};
use nix::libc::{NFPROTO_INET, NFPROTO_IPV4, NFPROTO_IPV6};

use super::Part;
use crate::services::docker;

/// The size of `nfgenmsg`, whose first byte is the table's family.
const NETFILTER_HEADER: usize = 4;

/// `NFT_MSG_NEWCHAIN`, `NFT_MSG_DELCHAIN` and `NFT_MSG_DESTROYCHAIN`, and the same for rules.
const CHAIN_MESSAGES: [u8; 3] = [3, 5, 27];
const RULE_MESSAGES: [u8; 3] = [6, 8, 28];

/// The attribute with the table's name, in the messages about every kind of object.
const TABLE: u16 = 1;

/// `NFTA_CHAIN_NAME` and `NFTA_RULE_CHAIN`.
const CHAIN_NAME: u16 = 3;
const RULE_CHAIN: u16 = 2;

/// A change that concerns Mesh.
pub(crate) struct Change {
    pub(super) part: Part,
    /// The netlink port of the process that made the change.
    pub(super) sender: u32,
}

/// Returns the changes in a datagram that concern Mesh.
pub(crate) fn parse(mut datagram: &[u8]) -> impl Iterator<Item = Change> {
    let messages = std::iter::from_fn(move || {
        let message = NetlinkBuffer::new(datagram).ok()?;
        // Messages are aligned to four bytes.
        datagram = datagram.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    });

    messages.filter_map(|message| {
        // The upper byte is the netfilter subsystem.
        let [_, kind] = message.message_type().to_be_bytes();
        Some(Change { part: part(kind, message.payload())?, sender: message.port_number() })
    })
}

fn part(kind: u8, payload: &[u8]) -> Option<Part> {
    let (&[family, ..], attributes) = payload.split_first_chunk::<NETFILTER_HEADER>()?;
    let family = match i32::from(family) {
        NFPROTO_INET => "inet",
        NFPROTO_IPV4 => "ip",
        NFPROTO_IPV6 => "ip6",
        _ => return None,
    };

    let table = name(attributes, TABLE)?;
    let is = |path: &str| path.split_once(' ') == Some((family, &table));
    if is(crate::services::skeleton::TABLE) {
        return Some(Part::Services);
    }
    if is(crate::policies::skeleton::TABLE) {
        return Some(Part::Policies);
    }
    if table == crate::announce::strays::TABLE {
        return Some(Part::Strays);
    }

    // The deletion of a table is also reported for each of its chains.
    let chain = match kind {
        _ if CHAIN_MESSAGES.contains(&kind) => name(attributes, CHAIN_NAME)?,
        _ if RULE_MESSAGES.contains(&kind) => name(attributes, RULE_CHAIN)?,
        _ => return None,
    };
    docker::depends_on(&table, &chain).then_some(Part::Docker)
}

/// Returns the value of a string attribute.
fn name(attributes: &[u8], kind: u16) -> Option<String> {
    let attribute = NlasIterator::new(attributes).ok()?.find(|attribute| attribute.kind_bare() == kind)?;
    String::from_utf8(attribute.value().strip_suffix(&[0])?.to_vec()).ok()
}
