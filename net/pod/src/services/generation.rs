//! Reads the nftables ruleset generation, which changes with every transaction by any process. See `NFT_MSG_GETGEN` in
//! the kernel's `include/uapi/linux/netfilter/nf_tables.h`.

use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};

/// Bytes of a netlink header and of nfgenmsg.
const HEADERS: usize = 20;

/// `NFT_MSG_GETGEN` and `NFT_MSG_NEWGEN` of `NFNL_SUBSYS_NFTABLES`.
const GET_GEN: u16 = 10 << 8 | 16;
const NEW_GEN: u16 = 10 << 8 | 15;

/// `NFTA_GEN_ID`, the response's first attribute.
const ID: u16 = 1;

/// Returns the ruleset generation in this thread's network namespace, if available. The kernel responds within the
/// call.
pub(super) fn generation() -> Option<u32> {
    // A netlink header starts with the message's length, type and flags. The other fields stay zero.
    let mut request = [0; HEADERS];
    request[..4].copy_from_slice(&(HEADERS as u32).to_ne_bytes());
    request[4..6].copy_from_slice(&GET_GEN.to_ne_bytes());
    request[6..8].copy_from_slice(&netlink_packet_core::NLM_F_REQUEST.to_ne_bytes());

    let socket = Socket::new(NETLINK_NETFILTER).ok()?;
    socket.set_non_blocking(true).ok()?;
    socket.send_to(&request, &SocketAddr::new(0, 0), 0).ok()?;

    let (response, _) = socket.recv_from_full().ok()?;
    let response = response.first_chunk::<{ HEADERS + 8 }>()?;
    let kind = u16::from_ne_bytes([response[4], response[5]]);

    // The attribute starts with its length. Its value is in network byte order.
    let attribute = u16::from_ne_bytes([response[HEADERS + 2], response[HEADERS + 3]]);
    let generation = u32::from_be_bytes(*response.last_chunk()?);
    (kind == NEW_GEN && attribute == ID).then_some(generation)
}
