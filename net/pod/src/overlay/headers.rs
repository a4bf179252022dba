//! The layout of IP, TCP, UDP and ICMP headers. Offsets and ranges are in bytes from the start of their own header.

/// The IPv4 header (RFC 791 §3.1).
pub(super) mod v4 {
    use std::ops::Range;

    /// The first byte of a header without options: version 4 and five words.
    pub(in crate::overlay) const VERSION_AND_LENGTH: u8 = 0x45;

    pub(in crate::overlay) const TOTAL_LENGTH_AT: usize = 2;
    pub(in crate::overlay) const ID_AT: usize = 4;
    pub(in crate::overlay) const FRAGMENT_AT: usize = 6;
    pub(in crate::overlay) const TTL_AT: usize = 8;
    pub(in crate::overlay) const PROTOCOL_AT: usize = 9;
    pub(in crate::overlay) const CHECKSUM_AT: usize = 10;
    pub(in crate::overlay) const SOURCE: Range<usize> = 12..16;
    pub(in crate::overlay) const DESTINATION: Range<usize> = 16..20;
    pub(in crate::overlay) const ADDRESSES: Range<usize> = 12..20;

    /// Masks for the 16 bits at [`FRAGMENT_AT`].
    pub(in crate::overlay) const MORE_FRAGMENTS: u16 = 0x2000;
    pub(in crate::overlay) const FRAGMENT_OFFSET: u16 = 0x1fff;
}

/// The IPv6 header (RFC 8200 §3).
pub(super) mod v6 {
    use std::ops::Range;

    /// The first byte of a header with the default traffic class.
    pub(in crate::overlay) const VERSION: u8 = 0x60;

    pub(in crate::overlay) const PAYLOAD_LENGTH_AT: usize = 4;
    pub(in crate::overlay) const NEXT_HEADER_AT: usize = 6;
    pub(in crate::overlay) const HOP_LIMIT_AT: usize = 7;
    pub(in crate::overlay) const SOURCE: Range<usize> = 8..24;
    pub(in crate::overlay) const DESTINATION: Range<usize> = 24..40;
    pub(in crate::overlay) const ADDRESSES: Range<usize> = 8..40;
}

/// The TCP header (RFC 9293 §3.1).
pub(super) mod tcp {
    /// The length without options.
    pub(in crate::overlay) const HEADER_MIN: usize = 20;

    pub(in crate::overlay) const SEQUENCE_AT: usize = 4;
    pub(in crate::overlay) const ACKNOWLEDGEMENT_AT: usize = 8;
    const DATA_OFFSET_AT: usize = 12;
    pub(in crate::overlay) const FLAGS_AT: usize = 13;
    pub(in crate::overlay) const WINDOW_AT: usize = 14;
    pub(in crate::overlay) const CHECKSUM_AT: usize = 16;
    pub(in crate::overlay) const URGENT_POINTER_AT: usize = 18;

    /// Returns the length of the header at `start`, with its options. The caller checks the bounds.
    #[inline]
    pub(in crate::overlay) fn header_length(packet: &[u8], start: usize) -> usize {
        // The upper four bits count 32-bit words.
        usize::from(packet[start + DATA_OFFSET_AT] >> 4) * 4
    }

    /// Returns the sequence number in the header at `start`. The caller checks the bounds.
    #[inline]
    pub(in crate::overlay) fn sequence(packet: &[u8], start: usize) -> u32 {
        let at = start + SEQUENCE_AT;
        u32::from_be_bytes([packet[at], packet[at + 1], packet[at + 2], packet[at + 3]])
    }
}

/// The UDP header (RFC 768).
pub(super) mod udp {
    pub(in crate::overlay) const HEADER: usize = 8;

    pub(in crate::overlay) const LENGTH_AT: usize = 4;
    pub(in crate::overlay) const CHECKSUM_AT: usize = 6;
}

/// The header of ICMP (RFC 792) and ICMPv6 (RFC 4443). Its first two bytes are the type and the code.
pub(super) mod icmp {
    pub(in crate::overlay) const HEADER: usize = 8;

    pub(in crate::overlay) const CHECKSUM_AT: usize = 2;
    /// The MTU of "fragmentation needed" has 16 bits.
    pub(in crate::overlay) const MTU_V4_AT: usize = 6;
    /// The MTU of "packet too big" has 32 bits.
    pub(in crate::overlay) const MTU_V6_AT: usize = 4;
}

/// The length of the two ports that start a TCP or UDP header.
pub(super) const PORTS_LENGTH: usize = 4;
