//! The first datagram on a tunnel, by which its ends agree on a packet format and a cipher. Does no I/O.
//!
//! | Bytes | Field, big-endian |
//! |---|---|
//! | 1 | Zero, which no IP packet starts with |
//! | 8 | The instance ID |
//! | 1 | The newest layout of Mesh's own format that the sender accepts for pod packets, or zero for QUIC only |
//! | 3 | The key ID |
//! | 2 | The pod MTU |
//! | 1 | Flags |
//!
//! Zeros pad it to the expected path MTU. Each side starts using a tunnel once it receives the greeting. That proves that
//! the peer authorized it and that the path carries packets of that size.

use net_cluster::cipher::Cipher;

/// The first byte of a greeting.
pub(super) const GREETING: u8 = 0;

/// The only layout so far. Later releases must also support it.
const LAYOUT: u8 = 1;

/// The flag for [`Greeting::is_extended`].
const EXTENDED: u8 = 1;

/// The flag by which the sender requests ChaCha20.
const CHACHA20: u8 = 2;

/// What one end of a tunnel supports and prefers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    /// A random number that identifies the sender's process.
    pub(super) instance: u64,
    /// Whether pod packets must be QUIC datagrams.
    pub(super) requires_quic: bool,
    /// The ID of the sender's AES key for decryption.
    pub(super) key_id: u32,
    pub(super) mtu: u16,
    /// Whether the sender accepts ChaCha20, partial checksums in QUIC datagrams, and heartbeats and probes beside them.
    /// False only if it could not export a key for the tunnel.
    pub(super) is_extended: bool,
    pub(super) cipher: Cipher,
}

/// How a tunnel carries packets, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Agreement {
    /// Whether pod packets are QUIC datagrams.
    pub(super) uses_quic: bool,
    /// Whether QUIC datagrams may have partial checksums.
    pub(super) allows_partial: bool,
    /// The cipher for datagrams beside the connection, or `None` if there are none.
    pub(super) cipher: Option<Cipher>,
}

impl Greeting {
    /// Encodes the greeting, padded to `length` bytes.
    pub(super) fn to_bytes(self, length: usize) -> Vec<u8> {
        let extended = if self.is_extended { EXTENDED } else { 0 };
        let chacha20 = if self.cipher == Cipher::ChaCha20 { CHACHA20 } else { 0 };

        let mut bytes = vec![GREETING];
        bytes.extend_from_slice(&self.instance.to_be_bytes());
        bytes.push(if self.requires_quic { 0 } else { LAYOUT });
        bytes.extend_from_slice(&self.key_id.to_be_bytes()[1..]);
        bytes.extend_from_slice(&self.mtu.to_be_bytes());
        bytes.push(extended | chacha20);
        bytes.resize(length.max(bytes.len()), 0);
        bytes
    }

    /// Returns `None` if the datagram is not a greeting.
    pub(super) fn read(datagram: &[u8]) -> Option<Self> {
        let (instance, rest) = datagram.strip_prefix(&[GREETING])?.split_first_chunk()?;
        // A greeting without these fields reads as zeros, which means QUIC only.
        let [layout, id_high, id_middle, id_low, mtu @ .., flags] =
            rest.first_chunk::<7>().copied().unwrap_or_default();

        Some(Self {
            instance: u64::from_be_bytes(*instance),
            requires_quic: layout < LAYOUT,
            key_id: u32::from_be_bytes([0, id_high, id_middle, id_low]),
            mtu: u16::from_be_bytes(mtu),
            is_extended: flags & EXTENDED != 0,
            cipher: if flags & CHACHA20 == 0 { Cipher::Aes } else { Cipher::ChaCha20 },
        })
    }

    /// Combines the greetings of both ends. The order does not matter.
    /// Either end can require QUIC, and either can request ChaCha20.
    pub(super) fn agree(self, other: Self) -> Agreement {
        if !self.is_extended || !other.is_extended {
            return Agreement { uses_quic: true, allows_partial: false, cipher: None };
        }

        let uses_quic = self.requires_quic || other.requires_quic;
        let cipher = if self.cipher == Cipher::ChaCha20 { self.cipher } else { other.cipher };
        Agreement { uses_quic, allows_partial: true, cipher: Some(cipher) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GSO: Greeting = Greeting {
        instance: 7,
        requires_quic: false,
        key_id: 0x12_3456,
        mtu: 1408,
        is_extended: true,
        cipher: Cipher::Aes,
    };
    const QUIC: Greeting = Greeting { requires_quic: true, ..GSO };
    const NO_AES: Greeting = Greeting { cipher: Cipher::ChaCha20, ..GSO };
    const KEYLESS: Greeting = Greeting { requires_quic: true, key_id: 0, mtu: 0, is_extended: false, ..GSO };

    #[test]
    fn matches_stored_samples() {
        let samples = [
            (KEYLESS, b"\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\0"),
            (QUIC, b"\0\0\0\0\0\0\0\0\x07\0\x12\x34\x56\x05\x80\x01\0"),
            (NO_AES, b"\0\0\0\0\0\0\0\0\x07\x01\x12\x34\x56\x05\x80\x03\0"),
        ];
        for (greeting, bytes) in samples {
            assert_eq!(greeting.to_bytes(bytes.len()), bytes);
            assert_eq!(Greeting::read(bytes), Some(greeting));
        }

        let later_layout_and_flags = b"\0\0\0\0\0\0\0\0\x07\x02\x12\x34\x56\x05\x80\xf1";
        assert_eq!(Greeting::read(later_layout_and_flags), Some(GSO));
        assert_eq!(Greeting::read(&[0x45; 20]), None);
    }

    #[test]
    fn both_ends_reach_the_same_agreement() {
        let rows = [
            (GSO, GSO, false, Some(Cipher::Aes)),
            (GSO, QUIC, true, Some(Cipher::Aes)),
            (NO_AES, GSO, false, Some(Cipher::ChaCha20)),
            (NO_AES, QUIC, true, Some(Cipher::ChaCha20)),
            (QUIC, KEYLESS, true, None),
            (GSO, KEYLESS, true, None),
        ];
        for (own, theirs, uses_quic, cipher) in rows {
            let expected = Agreement { uses_quic, allows_partial: theirs.is_extended, cipher };
            assert_eq!([own.agree(theirs), theirs.agree(own)], [expected; 2], "{own:?} {theirs:?}");
        }
    }
}
