//! Datagrams beside QUIC's, sealed: AES-128-GCM (RFC 5116) under keys that the peers' QUIC connection exports (RFC 8446 §7.5), so that only
//! its ends have them. Why so: ADR 060. Main types: [`Header`] and [`Key`].
//!
//! A datagram is a header of 12 bytes, which is authenticated, the packet, and a tag of 16 bytes. Each direction of each connection has a key,
//! and each packet a counter of its own under it.

use quinn::Connection;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// Bytes before the packet.
pub const HEADER: usize = 12;

/// Bytes after it.
const TAG: usize = 16;

/// Bytes around it.
pub const OVERHEAD: usize = HEADER + TAG;

/// Set in the first byte of every QUIC packet (RFC 9000 §17), and never in ours.
const QUIC: u8 = 0x40;

/// Key ids have so many bits.
pub const ID_BITS: u32 = 24;

/// What is sealed. The numbers are on the wire; RFC 9443 leaves them to nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A packet.
    Packet = 4,
    /// A packet whose TCP or UDP checksum is the pseudo header's sum only.
    Partial = 5,
    /// Zeros, to find out whether so many pass.
    Probe = 6,
    /// The answer: how many came, in 2 bytes.
    Heard = 7,
    /// A member's sign of life: 8 bytes at the control port, none at the pods'.
    Pulse = 8,
}

/// What stands before a sealed packet: kind (1), key id (3), counter (8), big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// What the datagram carries.
    pub kind: Kind,
    /// Names the key, as its user told when he greeted.
    pub id: u32,
    /// Never the same under one key.
    pub counter: u64,
}

/// Whether a datagram is QUIC's.
pub fn is_quic(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & QUIC != 0)
}

impl Header {
    /// Of a datagram that may be sealed.
    pub fn read(datagram: &[u8]) -> Option<Self> {
        let header = datagram.first_chunk::<HEADER>().filter(|_| datagram.len() >= OVERHEAD)?;
        let kind = match header[0] {
            4 => Kind::Packet,
            5 => Kind::Partial,
            6 => Kind::Probe,
            7 => Kind::Heard,
            8 => Kind::Pulse,
            _ => return None,
        };
        let [_, a, b, c, counter @ ..] = *header;
        Some(Self { kind, id: u32::from_be_bytes([0, a, b, c]), counter: u64::from_be_bytes(counter) })
    }

    fn to_bytes(self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[..4].copy_from_slice(&self.id.to_be_bytes());
        bytes[0] = self.kind as u8;
        bytes[4..].copy_from_slice(&self.counter.to_be_bytes());
        bytes
    }
}

/// One direction of one connection.
pub struct Key {
    key: LessSafeKey,
    /// What counters are added to, so that equal ones of two keys give no equal nonces.
    salt: [u8; NONCE_LEN],
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Key {
    /// What both ends of a connection have under this label and context. Another layout or cipher gets another label.
    pub fn export(connection: &Connection, label: &[u8], context: &[u8]) -> Option<Self> {
        let mut secret = [0; 16 + NONCE_LEN];
        connection.export_keying_material(&mut secret, label, context).ok()?;
        Self::new(&secret)
    }

    /// Key and salt.
    pub fn new(secret: &[u8; 16 + NONCE_LEN]) -> Option<Self> {
        let (key, salt) = secret.split_first_chunk::<16>()?;
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key).ok()?);
        Some(Self { key, salt: salt.try_into().ok()? })
    }

    /// As TLS 1.3 does it (RFC 8446 §5.3).
    fn nonce(&self, counter: u64) -> Nonce {
        let mut nonce = self.salt;
        nonce[4..].iter_mut().zip(counter.to_be_bytes()).for_each(|(byte, with)| *byte ^= with);
        Nonce::assume_unique_for_key(nonce)
    }

    /// Seals what stands between the places for header and tag. The counter must be new.
    pub fn seal(&self, header: Header, datagram: &mut [u8]) {
        let (start, rest) = datagram.split_at_mut(HEADER);
        let (packet, tag) = rest.split_at_mut(rest.len() - TAG);
        start.copy_from_slice(&header.to_bytes());
        let sealed = self.key.seal_in_place_separate_tag(self.nonce(header.counter), Aad::from(&*start), packet);
        match sealed {
            Ok(sealed) => tag.copy_from_slice(sealed.as_ref()),
            // Only what is longer than 64 GiB; and nothing leaves in clear.
            Err(_) => packet.fill(0),
        }
    }

    /// Opens a datagram in its place: the packet begins at [`HEADER`]. Tells its length, or that nobody with the key sealed it.
    pub fn open(&self, header: Header, datagram: &mut [u8]) -> Option<usize> {
        let (start, rest) = datagram.split_at_mut_checked(HEADER)?;
        let opened = self.key.open_in_place(self.nonce(header.counter), Aad::from(&*start), rest);
        opened.ok().map(|packet| packet.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_sealed_is_opened() {
        let key = Key::new(&[9; 28]).expect("a key");
        let header = Header { kind: Kind::Partial, id: 0xab_cdef, counter: 77 };
        let mut sealed = vec![5; OVERHEAD + 100];
        key.seal(header, &mut sealed);
        assert_eq!(Header::read(&sealed), Some(header));
        assert!(!is_quic(&sealed) && sealed[HEADER..].iter().any(|byte| *byte != 5));
        for place in 0..sealed.len() {
            let mut other = sealed.clone();
            other[place] ^= 1;
            let opened = Header::read(&other).and_then(|header| key.open(header, &mut other));
            assert_eq!(opened, None, "byte {place}");
        }
        let other = Key::new(&[8; 28]).expect("a key");
        assert_eq!(other.open(header, &mut sealed.clone()), None);
        assert_eq!(key.open(header, &mut sealed), Some(100));
        assert_eq!(sealed[HEADER..HEADER + 100], [5; 100]);
    }

    #[test]
    fn strange_datagrams_have_no_header() {
        for datagram in [&[][..], &[4; OVERHEAD - 1], &[0; 100], &[9; 100], &[0x44; 100]] {
            assert_eq!(Header::read(datagram), None, "{datagram:?}");
        }
    }
}
