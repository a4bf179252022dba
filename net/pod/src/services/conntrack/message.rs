//! Encodes the ctnetlink dump, update and delete requests and parses the flows in responses. Does no I/O and
//! tolerates invalid lengths.
//!
//! A message is a netlink header (16 bytes, native byte order), nfgenmsg (4 bytes) and attributes (length, type and
//! value, padded to 4 bytes). Ports and addresses are in network byte order.

use std::net::{IpAddr, SocketAddr};

/// Length of a netlink header.
const NETLINK_HEADER: usize = 16;

/// Length of nfgenmsg, which follows the netlink header.
const NETFILTER_HEADER: usize = 4;

/// Length of an attribute's header, which holds its length and its type.
const ATTRIBUTE_HEADER: usize = 4;

/// Messages and attributes are padded to a multiple of this.
const ALIGNMENT: usize = 4;

/// NFNL_SUBSYS_CTNETLINK, in a message's type.
const SUBSYSTEM: u16 = 1 << 8;

/// IPCTNL_MSG_CT_NEW, which also updates, IPCTNL_MSG_CT_GET and IPCTNL_MSG_CT_DELETE.
const NEW: u16 = 0;
const GET: u16 = 1;
const DELETE: u16 = 2;

/// NLMSG_ERROR and NLMSG_DONE.
const ERROR: u16 = 2;
const DONE: u16 = 3;

/// NLM_F_REQUEST | NLM_F_ACK, and NLM_F_REQUEST | NLM_F_DUMP.
const REQUEST_ACK: u16 = 0x1 | 0x4;
const REQUEST_DUMP: u16 = 0x1 | 0x300;

/// NLA_F_NESTED, and the mask that strips flags from an attribute's type.
const NESTED: u16 = 0x8000;
const TYPE_MASK: u16 = 0x3fff;

/// CTA_TUPLE_ORIG, CTA_TUPLE_REPLY; within: CTA_TUPLE_IP, CTA_TUPLE_PROTO.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const IP: u16 = 1;
const PROTO: u16 = 2;

/// The attributes within CTA_TUPLE_IP.
const V4_SOURCE: u16 = 1;
const V4_DESTINATION: u16 = 2;
const V6_SOURCE: u16 = 3;
const V6_DESTINATION: u16 = 4;

/// The attributes within CTA_TUPLE_PROTO.
const PROTO_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;

/// CTA_MARK.
const MARK: u16 = 8;

/// The nested attributes CTA_PROTOINFO, CTA_PROTOINFO_TCP and CTA_PROTOINFO_TCP_STATE.
const TCP_STATE: [u16; 3] = [4, 1, 1];

/// AF_INET and AF_INET6.
const FAMILY_V4: u8 = 2;
const FAMILY_V6: u8 = 10;

/// One tracked flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    /// IP protocol number.
    pub(super) protocol: u8,
    /// The original source.
    pub(super) client: SocketAddr,
    /// The original destination.
    pub(super) original_dst: SocketAddr,
    /// The reply source, which is the endpoint.
    pub(super) reply_src: SocketAddr,
    /// The reply destination.
    pub(super) reply_dst: SocketAddr,
    /// The raw original tuple, which identifies the flow.
    pub(super) original: Vec<u8>,
    pub(super) mark: u32,
    /// `None` for other protocols than TCP.
    pub(super) phase: Option<TcpPhase>,
}

/// A summary of the kernel's `enum tcp_conntrack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TcpPhase {
    /// The endpoint has not responded to the SYN.
    Connecting,
    /// At least one direction is open.
    Open,
    /// The connection has ended, or awaits the last step of its handshake, which a second SYN-ACK would disturb.
    Other,
}

impl TcpPhase {
    /// Reads the TCP state from a flow's attributes. Returns `None` for other protocols.
    fn read(attributes: &[u8]) -> Option<Self> {
        Some(match TCP_STATE.into_iter().try_fold(attributes, attribute)?.first()? {
            // SYN_SENT.
            1 => Self::Connecting,
            // ESTABLISHED, FIN_WAIT and CLOSE_WAIT.
            3..=5 => Self::Open,
            _ => Self::Other,
        })
    }
}

/// One message of a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Flow(Flow),
    Done,
    /// A positive errno.
    Error(i32),
}

/// Builds a request for all flows.
pub(super) fn dump(sequence: u32) -> Vec<u8> {
    message(SUBSYSTEM | GET, REQUEST_DUMP, sequence, 0, &[])
}

/// Builds a request to delete a flow.
pub(super) fn delete(sequence: u32, flow: &Flow) -> Vec<u8> {
    change(DELETE, sequence, flow, &[])
}

/// Builds a request to set a flow's mark.
pub(super) fn set_mark(sequence: u32, flow: &Flow, mark: u32) -> Vec<u8> {
    change(NEW, sequence, flow, &nested(MARK, &mark.to_be_bytes()))
}

/// Builds a request about one flow, which its original tuple identifies.
fn change(kind: u16, sequence: u32, flow: &Flow, attributes: &[u8]) -> Vec<u8> {
    let family = if flow.client.is_ipv4() { FAMILY_V4 } else { FAMILY_V6 };
    let tuple = nested(ORIGINAL | NESTED, &flow.original);

    message(SUBSYSTEM | kind, REQUEST_ACK, sequence, family, &[&tuple, attributes].concat())
}

/// Encodes an attribute.
fn nested(kind: u16, value: &[u8]) -> Vec<u8> {
    let length =
        u16::try_from(ATTRIBUTE_HEADER + value.len()).expect("a value is a number, or was read from an attribute");

    let mut bytes = [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(ALIGNMENT), 0);
    bytes
}

fn message(kind: u16, flags: u16, sequence: u32, family: u8, attributes: &[u8]) -> Vec<u8> {
    let length = NETLINK_HEADER + NETFILTER_HEADER + attributes.len();
    let length = u32::try_from(length).expect("requests are small");

    let mut bytes = Vec::new();
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(sequence.to_ne_bytes());
    // The sender's port ID, and then nfgenmsg: the family, a version and a resource ID.
    bytes.extend([0; 4]);
    bytes.extend([family, 0, 0, 0]);
    bytes.extend(attributes);
    bytes
}

/// Parses the responses to request `sequence` in a datagram. Skips flows that cannot be parsed.
pub(super) fn read(mut datagram: &[u8], sequence: u32) -> Vec<Reply> {
    let mut replies = Vec::new();
    while let Some(header) = Header::read(datagram) {
        let body = &datagram[NETLINK_HEADER..header.length];
        datagram = &datagram[header.length.next_multiple_of(ALIGNMENT).min(datagram.len())..];
        if header.sequence != sequence {
            continue;
        }

        match header.kind {
            DONE => replies.push(Reply::Done),
            // The body starts with a negated errno, which is zero in an acknowledgement.
            ERROR => replies.push(match body.first_chunk().map(|code| i32::from_ne_bytes(*code)) {
                Some(0) => Reply::Done,
                code => Reply::Error(code.unwrap_or(-nix::libc::EIO).saturating_neg()),
            }),
            // Each flow in a dump has the message type `NEW`, which is zero.
            kind if kind == SUBSYSTEM => replies.extend(body.get(NETFILTER_HEADER..).and_then(flow).map(Reply::Flow)),
            _ => {}
        }
    }
    replies
}

/// The fields of a netlink header that the parser needs.
struct Header {
    /// The length of the whole message.
    length: usize,
    kind: u16,
    sequence: u32,
}

impl Header {
    /// Parses the header of the first message. Returns `None` if that message is incomplete.
    fn read(datagram: &[u8]) -> Option<Self> {
        let bytes = datagram.first_chunk::<NETLINK_HEADER>()?;
        let header = Self {
            length: u32::from_ne_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize,
            kind: u16::from_ne_bytes([bytes[4], bytes[5]]),
            sequence: u32::from_ne_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]),
        };

        (NETLINK_HEADER..=datagram.len()).contains(&header.length).then_some(header)
    }
}

/// Parses a flow. Returns `None` if a tuple is incomplete, as for a protocol without ports.
fn flow(attributes: &[u8]) -> Option<Flow> {
    let original = attribute(attributes, ORIGINAL)?;
    let (protocol, client, original_dst) = tuple(original)?;
    let (_, reply_src, reply_dst) = tuple(attribute(attributes, REPLY)?)?;
    let number = |kind| attribute(attributes, kind).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);

    Some(Flow {
        protocol,
        client,
        original_dst,
        reply_src,
        reply_dst,
        original: original.to_vec(),
        mark: number(MARK).unwrap_or(0),
        phase: TcpPhase::read(attributes),
    })
}

/// Parses a tuple's protocol, source and destination.
fn tuple(attributes: &[u8]) -> Option<(u8, SocketAddr, SocketAddr)> {
    let ip = attribute(attributes, IP)?;
    let proto = attribute(attributes, PROTO)?;

    let address = |v4, v6| match attribute(ip, v4) {
        Some(bytes) => bytes.try_into().ok().map(|bytes: [u8; 4]| IpAddr::from(bytes)),
        None => attribute(ip, v6)?.try_into().ok().map(|bytes: [u8; 16]| IpAddr::from(bytes)),
    };
    let port = |kind| attribute(proto, kind)?.try_into().ok().map(u16::from_be_bytes);

    let protocol = *attribute(proto, PROTO_NUMBER)?.first()?;
    let source = SocketAddr::new(address(V4_SOURCE, V6_SOURCE)?, port(SOURCE_PORT)?);
    let destination = SocketAddr::new(address(V4_DESTINATION, V6_DESTINATION)?, port(DESTINATION_PORT)?);
    Some((protocol, source, destination))
}

/// Returns the value of the first attribute of this type.
fn attribute(mut attributes: &[u8], wanted_type: u16) -> Option<&[u8]> {
    while let Some([l0, l1, t0, t1]) = attributes.first_chunk::<ATTRIBUTE_HEADER>() {
        let length = usize::from(u16::from_ne_bytes([*l0, *l1]));
        if length < ATTRIBUTE_HEADER {
            return None;
        }

        let value = attributes.get(ATTRIBUTE_HEADER..length)?;
        if u16::from_ne_bytes([*t0, *t1]) & TYPE_MASK == wanted_type {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(ALIGNMENT)..)?;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tuple_bytes(source: [u8; 4], from: u16, destination: [u8; 4], to: u16) -> Vec<u8> {
        let ip = [nested(1, &source), nested(2, &destination)].concat();
        let proto = [nested(1, &[17]), nested(2, &from.to_be_bytes()), nested(3, &to.to_be_bytes())].concat();
        [nested(IP | NESTED, &ip), nested(PROTO | NESTED, &proto)].concat()
    }

    fn sample() -> (Vec<u8>, Vec<u8>) {
        let original = tuple_bytes([10, 42, 0, 9], 4000, [10, 43, 0, 5], 53);
        let reply = tuple_bytes([10, 42, 0, 7], 5353, [10, 42, 0, 9], 4000);
        let attributes = [nested(ORIGINAL | NESTED, &original), nested(REPLY | NESTED, &reply)].concat();
        (message(SUBSYSTEM, 2, 7, FAMILY_V4, &attributes), original)
    }

    #[test]
    fn parses_flows_done_and_errors() {
        let (bytes, original) = sample();
        let read_all = [bytes, message(DONE, 2, 7, 0, &[]), message(DONE, 2, 6, 0, &[])].concat();
        let flow = Flow {
            protocol: 17,
            client: "10.42.0.9:4000".parse().unwrap(),
            original_dst: "10.43.0.5:53".parse().unwrap(),
            reply_src: "10.42.0.7:5353".parse().unwrap(),
            reply_dst: "10.42.0.9:4000".parse().unwrap(),
            original: original.clone(),
            mark: 0,
            phase: None,
        };
        assert_eq!(read(&read_all, 7), [Reply::Flow(flow.clone()), Reply::Done]);

        let mut refused = message(ERROR, 0, 7, 0, &[]);
        refused[16..20].copy_from_slice(&(-2i32).to_ne_bytes());
        assert_eq!(read(&refused, 7), [Reply::Error(2)]);
        assert_eq!(attribute(&delete(1, &flow)[20..], ORIGINAL), Some(original.as_slice()));
    }

    #[test]
    fn tolerates_truncated_input() {
        let (bytes, _) = sample();
        for length in 0..bytes.len() {
            assert!(read(&bytes[..length], 7).is_empty());
            let mut lying = bytes.clone();
            lying[length] ^= 0xff;
            read(&lying, 7);
        }
    }
}
