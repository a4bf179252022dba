//! The `virtio_net_hdr` that precedes each packet on the TUN device (VirtIO 1.2 §5.1.6). Does no I/O.

/// The header length in bytes.
pub(super) const LENGTH: usize = 10;

/// The offsets of the header's fields.
const FLAGS_AT: usize = 0;
const GSO_TYPE_AT: usize = 1;
const HEADER_LENGTH_AT: usize = 2;
const GSO_SIZE_AT: usize = 4;
const CHECKSUM_START_AT: usize = 6;
const CHECKSUM_OFFSET_AT: usize = 8;

/// The flag for a partial checksum.
const NEEDS_CHECKSUM: u8 = 1;

/// Set in the GSO type if the first segment signals congestion (RFC 3168). Its TCP flags carry the same information.
const ECN: u8 = 0x80;

/// The GSO type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// A single packet.
    #[default]
    One = 0,
    /// TCP segments over IPv4.
    TcpV4 = 1,
    /// TCP segments over IPv6.
    TcpV6 = 4,
    /// UDP datagrams.
    Udp = 5,
}

/// A parsed `virtio_net_hdr`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offload {
    /// The GSO type.
    pub(super) kind: Kind,
    /// Length of a GSO packet's headers.
    pub(super) head: u16,
    /// Payload size of each segment except the last.
    pub(super) step: u16,
    /// Offsets of the transport header and its checksum from the start of the packet, if the checksum covers only the
    /// pseudo header.
    pub(super) checksum: Option<(u16, u16)>,
}

impl Offload {
    /// Splits a read into header and packet. Fields are in native byte order. Returns `None` if the read is too short,
    /// the GSO type is unknown or the checksum lies outside the packet.
    pub(super) fn split(read: &[u8]) -> Option<(Self, &[u8])> {
        let (header, packet) = read.split_first_chunk::<LENGTH>()?;
        let number = |at: usize| u16::from_ne_bytes([header[at], header[at + 1]]);

        let kind = match header[GSO_TYPE_AT] & !ECN {
            0 => Kind::One,
            1 => Kind::TcpV4,
            4 => Kind::TcpV6,
            5 => Kind::Udp,
            _ => return None,
        };

        // The header counts the checksum's offset from the start of the transport header.
        let start = number(CHECKSUM_START_AT);
        let checksum_at = start.checked_add(number(CHECKSUM_OFFSET_AT))?;
        let checksum = (header[FLAGS_AT] & NEEDS_CHECKSUM != 0).then_some((start, checksum_at));
        let is_valid = checksum.is_none_or(|(_, checksum_at)| usize::from(checksum_at) + 2 <= packet.len());
        is_valid.then_some((Self { kind, head: number(HEADER_LENGTH_AT), step: number(GSO_SIZE_AT), checksum }, packet))
    }

    /// Encodes the header for the kernel.
    pub(super) fn to_bytes(self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        bytes[GSO_TYPE_AT] = self.kind as u8;
        bytes[HEADER_LENGTH_AT..GSO_SIZE_AT].copy_from_slice(&self.head.to_ne_bytes());
        bytes[GSO_SIZE_AT..CHECKSUM_START_AT].copy_from_slice(&self.step.to_ne_bytes());

        if let Some((start, checksum_at)) = self.checksum {
            bytes[FLAGS_AT] = NEEDS_CHECKSUM;
            bytes[CHECKSUM_START_AT..CHECKSUM_OFFSET_AT].copy_from_slice(&start.to_ne_bytes());
            bytes[CHECKSUM_OFFSET_AT..].copy_from_slice(&(checksum_at - start).to_ne_bytes());
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips() {
        let many = Offload { kind: Kind::TcpV6, head: 72, step: 1342, checksum: Some((40, 56)) };
        for offload in [Offload::default(), many] {
            let read = [&offload.to_bytes()[..], &[7; 58]].concat();
            assert_eq!(Offload::split(&read), Some((offload, &[7; 58][..])));
        }

        let read = [&many.to_bytes()[..], &[7; 57]].concat();
        assert_eq!(Offload::split(&read), None, "checksum offset is out of bounds");

        assert_eq!(Offload::split(&[0; 9]), None);
        assert_eq!(Offload::split(&[0, 3, 0, 0, 0, 0, 0, 0, 0, 0]), None, "UFO is not enabled");
    }
}
