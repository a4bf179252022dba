//! What the kernel says of a packet at the TUN device, before its first byte: `virtio_net_hdr` (VirtIO 1.2 §5.1.6). Pure. Main type:
//! [`Offload`].

/// Its length, in bytes.
pub(super) const LENGTH: usize = 10;

/// The flag of a checksum that is not complete.
const NEEDS_CHECKSUM: u8 = 1;

/// Set in the type where the first segment tells of congestion (RFC 3168), which its own flags do, too.
const ECN: u8 = 0x80;

/// What a packet stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// Itself.
    #[default]
    One = 0,
    /// Segments of TCP over IPv4.
    TcpV4 = 1,
    /// Segments of TCP over IPv6.
    TcpV6 = 4,
    /// Datagrams of UDP.
    Udp = 5,
}

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offload {
    /// Whether it is one packet or many.
    pub(super) kind: Kind,
    /// Bytes of its headers, where it is many.
    pub(super) head: u16,
    /// Bytes that each of many carries, but for the last.
    pub(super) step: u16,
    /// Where the transport's header begins, and where its checksum is, from the packet's start: only the pseudo header's sum is there yet.
    pub(super) checksum: Option<(u16, u16)>,
}

impl Offload {
    /// Splits what was read into this and the packet. Numbers are in the machine's own order.
    pub(super) fn split(read: &[u8]) -> Option<(Self, &[u8])> {
        let (header, packet) = read.split_first_chunk::<LENGTH>()?;
        let number = |at: usize| u16::from_ne_bytes([header[at], header[at + 1]]);
        let kind = match header[1] & !ECN {
            0 => Kind::One,
            1 => Kind::TcpV4,
            4 => Kind::TcpV6,
            5 => Kind::Udp,
            _ => return None,
        };
        let (start, place) = (number(6), number(6).checked_add(number(8))?);
        let checksum = (header[0] & NEEDS_CHECKSUM != 0).then_some((start, place));
        let sound = checksum.is_none_or(|(_, place)| usize::from(place) + 2 <= packet.len());
        sound.then_some((Self { kind, head: number(2), step: number(4), checksum }, packet))
    }

    /// As the kernel reads it.
    pub(super) fn to_bytes(self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        bytes[1] = self.kind as u8;
        bytes[2..4].copy_from_slice(&self.head.to_ne_bytes());
        bytes[4..6].copy_from_slice(&self.step.to_ne_bytes());
        if let Some((start, place)) = self.checksum {
            bytes[0] = NEEDS_CHECKSUM;
            bytes[6..8].copy_from_slice(&start.to_ne_bytes());
            bytes[8..].copy_from_slice(&(place - start).to_ne_bytes());
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_read_as_it_was_written() {
        let many = Offload { kind: Kind::TcpV6, head: 72, step: 1342, checksum: Some((40, 56)) };
        for offload in [Offload::default(), many] {
            let read = [&offload.to_bytes()[..], &[7; 58]].concat();
            assert_eq!(Offload::split(&read), Some((offload, &[7; 58][..])));
        }
        let read = [&many.to_bytes()[..], &[7; 57]].concat();
        assert_eq!(Offload::split(&read), None, "its checksum is outside");
        assert_eq!(Offload::split(&[0; 9]), None);
        assert_eq!(Offload::split(&[0, 3, 0, 0, 0, 0, 0, 0, 0, 0]), None, "UFO was not asked for");
    }
}
