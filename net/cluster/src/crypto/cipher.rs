//! Encrypts datagrams that are sent alongside QUIC. See ADR 145 for the rationale.
//!
//! Keys are exported from the peers' QUIC connection (RFC 8446 §7.5), so only its two ends have them. A datagram
//! consists of an authenticated 12-byte header, the packet and a 16-byte tag. Each direction of a connection has its own
//! key, and each packet has a unique counter under that key.

use quinn::Connection;
use ring::aead::{AES_128_GCM, Aad, Algorithm, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// Header size in bytes.
pub const HEADER: usize = 12;

/// Authentication tag size in bytes.
const TAG: usize = 16;

/// Size of an AES key in bytes.
const KEY_BYTES: usize = 16;

/// Bytes added to each packet.
pub const OVERHEAD: usize = HEADER + TAG;

/// This bit is set in the first byte of every QUIC packet (RFC 9000 §17) and never in these datagrams.
const QUIC: u8 = 0x40;

/// Width of a key ID.
pub const ID_BITS: u32 = 24;

/// An authenticated cipher (RFC 5116).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cipher {
    /// AES-GCM, which every release supports. Datagrams use 128-bit keys.
    Aes,
    /// ChaCha20-Poly1305, which is faster on a CPU without AES instructions.
    ChaCha20,
}

impl Cipher {
    /// Returns the faster cipher on this machine.
    pub fn fastest() -> Self {
        if has_aes_instructions() { Self::Aes } else { Self::ChaCha20 }
    }

    fn algorithm(self) -> &'static Algorithm {
        match self {
            Self::Aes => &AES_128_GCM,
            Self::ChaCha20 => &CHACHA20_POLY1305,
        }
    }
}

/// GCM also needs carry-less multiplication.
#[cfg(target_arch = "x86_64")]
fn has_aes_instructions() -> bool {
    is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq")
}

#[cfg(target_arch = "aarch64")]
fn has_aes_instructions() -> bool {
    std::arch::is_aarch64_feature_detected!("aes")
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn has_aes_instructions() -> bool {
    false
}

/// The payload type. The values are part of the wire format and are unassigned in RFC 9443.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An IP packet.
    Packet = 4,
    /// An IP packet whose TCP or UDP checksum covers only the pseudo header.
    Partial = 5,
    /// A path MTU probe, filled with zeros.
    Probe = 6,
    /// Acknowledges a probe with its size in 2 bytes.
    ProbeAck = 7,
    /// A member's heartbeat: 8 bytes on the control port, and measurements on the overlay port.
    Heartbeat = 8,
    /// A message between two routers. 9 is a subnet announcement, and the router also uses 10 to 12, 14 and 15.
    Signal = 13,
}

/// The datagram header: kind (1 byte), key ID (3) and counter (8), big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// What the datagram carries.
    pub kind: Kind,
    /// The key ID that the sender announced in its greeting.
    pub id: u32,
    /// Unique per key.
    pub counter: u64,
}

/// Returns whether a datagram is a QUIC packet.
pub fn is_quic(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & QUIC != 0)
}

impl Header {
    /// Parses the header, or returns `None` if the datagram is too short or of an unknown kind.
    pub fn read(datagram: &[u8]) -> Option<Self> {
        if datagram.len() < OVERHEAD {
            return None;
        }

        let [kind, id_high, id_middle, id_low, counter @ ..] = *datagram.first_chunk::<HEADER>()?;
        let kind = match kind {
            4 => Kind::Packet,
            5 => Kind::Partial,
            6 => Kind::Probe,
            7 => Kind::ProbeAck,
            8 => Kind::Heartbeat,
            13 => Kind::Signal,
            _ => return None,
        };
        let id = u32::from_be_bytes([0, id_high, id_middle, id_low]);
        Some(Self { kind, id, counter: u64::from_be_bytes(counter) })
    }

    fn to_bytes(self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[0] = self.kind as u8;
        // The key ID has only three bytes on the wire.
        bytes[1..4].copy_from_slice(&self.id.to_be_bytes()[1..]);
        bytes[4..].copy_from_slice(&self.counter.to_be_bytes());
        bytes
    }
}

/// The key for one direction of a connection.
pub struct Key {
    key: LessSafeKey,
    /// Combined with the counter, so that equal counters under different keys give different nonces.
    salt: [u8; NONCE_LEN],
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Key").finish_non_exhaustive()
    }
}

impl Key {
    /// Derives an AES key from the connection's TLS exporter. A different layout or cipher must use a different label.
    pub fn export(connection: &Connection, label: &[u8], context: &[u8]) -> Option<Self> {
        let mut secret = [0; KEY_BYTES + NONCE_LEN];
        connection.export_keying_material(&mut secret, label, context).ok()?;
        Self::new(&secret)
    }

    /// Derives a key from the secret that `export` writes. Returns `None` if that fails.
    pub fn derive<E>(cipher: Cipher, export: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Option<Self> {
        let mut secret = vec![0; cipher.algorithm().key_len() + NONCE_LEN];
        export(&mut secret).ok()?;
        Self::from_secret(cipher, &secret)
    }

    /// `secret` is an AES key followed by the salt.
    pub fn new(secret: &[u8; KEY_BYTES + NONCE_LEN]) -> Option<Self> {
        Self::from_secret(Cipher::Aes, secret)
    }

    fn from_secret(cipher: Cipher, secret: &[u8]) -> Option<Self> {
        let (key, salt) = secret.split_at_checked(cipher.algorithm().key_len())?;
        let key = LessSafeKey::new(UnboundKey::new(cipher.algorithm(), key).ok()?);
        Some(Self { key, salt: salt.try_into().ok()? })
    }

    /// Builds the nonce as TLS 1.3 does (RFC 8446 §5.3).
    fn nonce(&self, counter: u64) -> Nonce {
        let mut nonce = self.salt;
        // The counter is XORed into the last eight of the nonce's twelve bytes.
        for (byte, counter_byte) in nonce[4..].iter_mut().zip(counter.to_be_bytes()) {
            *byte ^= counter_byte;
        }
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts the packet in place. `datagram` must include space for the header and tag. The counter must not be
    /// reused.
    pub fn seal(&self, header: Header, datagram: &mut [u8]) {
        let (header_bytes, rest) = datagram.split_at_mut(HEADER);
        let (packet, tag) = rest.split_at_mut(rest.len() - TAG);
        header_bytes.copy_from_slice(&header.to_bytes());

        let sealed = self.key.seal_in_place_separate_tag(self.nonce(header.counter), Aad::from(&*header_bytes), packet);
        match sealed {
            Ok(sealed) => tag.copy_from_slice(sealed.as_ref()),
            // Fails only above 64 GiB. Zero the packet so that no plaintext is sent.
            Err(_) => packet.fill(0),
        }
    }

    /// Returns the tag that authenticates `bytes` without encrypting them (GMAC). The counter must not be reused for
    /// other bytes that are sent.
    pub(crate) fn tag(&self, counter: u64, bytes: &[u8]) -> [u8; TAG] {
        let tag = self.key.seal_in_place_separate_tag(self.nonce(counter), Aad::from(bytes), &mut []);
        tag.expect("only messages above 64 GiB are rejected").as_ref().try_into().expect("GCM tags have 16 bytes")
    }

    /// Decrypts in place and returns the packet's length, or `None` if authentication fails. The packet starts at
    /// [`HEADER`].
    pub fn open(&self, header: Header, datagram: &mut [u8]) -> Option<usize> {
        let (header_bytes, rest) = datagram.split_at_mut_checked(HEADER)?;
        let opened = self.key.open_in_place(self.nonce(header.counter), Aad::from(&*header_bytes), rest);
        opened.ok().map(|packet| packet.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_modified_datagrams_and_wrong_keys() {
        let key = Key::new(&[9; 28]).expect("a key");
        let header = Header { kind: Kind::Partial, id: 0xab_cdef, counter: 77 };
        let mut sealed = vec![5; OVERHEAD + 100];
        key.seal(header, &mut sealed);
        assert_eq!(Header::read(&sealed), Some(header));
        assert!(!is_quic(&sealed) && sealed[HEADER..].iter().any(|byte| *byte != 5));

        for index in 0..sealed.len() {
            let mut other = sealed.clone();
            other[index] ^= 1;
            let opened = Header::read(&other).and_then(|header| key.open(header, &mut other));
            assert_eq!(opened, None, "byte {index}");
        }

        let other = Key::new(&[8; 28]).expect("a key");
        assert_eq!(other.open(header, &mut sealed.clone()), None);
        assert_eq!(key.open(header, &mut sealed), Some(100));
        assert_eq!(sealed[HEADER..HEADER + 100], [5; 100]);
    }

    #[test]
    fn rejects_unknown_headers() {
        for datagram in [&[][..], &[4; OVERHEAD - 1], &[0; 100], &[9; 100], &[0x44; 100]] {
            assert_eq!(Header::read(datagram), None, "{datagram:?}");
        }
    }
}
