//! The encrypted file format of log segments and snapshots. Version 1 must stay readable.
//!
//! A file is a plaintext [`FileHeader`] (64 bytes) followed by frames. A frame is a plaintext header (48 bytes), the
//! ciphertext and a 16-byte tag. All integers are little-endian.
//!
//! **Nonces never repeat.** Each file has its own key, derived with HKDF-SHA256 from the key ring's key, 32 random
//! bytes of salt and the file header, which includes the file's kind and number. The nonce is the frame's sequence
//! number in the file. Only the process that created a file writes to it, so nothing is appended after a restart, and
//! each sequence number is used once, when the frame is encrypted in memory. A failed or partial write is repeated with
//! the same ciphertext at the same offset. Nothing is ever overwritten with new content: a log truncation is one more
//! frame, and after a torn tail the log continues in the next file with a new salt.
//!
//! **Frames cannot be moved.** The key binds a frame to its file. The nonce and associated data bind it to its sequence
//! number, its offset and every field of its header.
//!
//! **Two checksums** (crc32c, seeded by the salt) distinguish corruption from a wrong key: a frame with valid checksums
//! and an invalid tag was encrypted with another key. The header's checksum does not cover the body, so a frame with a
//! corrupted body still shows where the next one starts.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf;

use crate::keys::{Key, KeyId, Salt};

/// The format version that is written, and the newest that is read.
pub(crate) const VERSION: u8 = 1;
/// Size of a file header in every version. Its last four bytes are its crc32c.
pub(crate) const FILE_HEADER: usize = 64;
/// Size of a frame header.
pub(crate) const FRAME_HEADER: usize = 48;
/// Bytes that a frame adds to its payload.
pub(crate) const FRAME_OVERHEAD: usize = FRAME_HEADER + TAG;
/// Maximum payload of one frame: ten times the largest API body (3 MiB). It bounds the allocation for a corrupted
/// length.
pub const MAX_PAYLOAD: usize = 32 << 20;

const TAG: usize = 16;
const FILE_MAGIC: [u8; 8] = *b"MESHWAL\0";
pub(crate) const FRAME_MAGIC: [u8; 4] = *b"mWf\xA5";
/// The only cipher of version 1: AES-256-GCM.
const CIPHER: u8 = 1;
/// HKDF context, so that the same master key can serve other purposes.
const PURPOSE: &[u8] = b"mesh wal envelope 1";

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Log = 1,
    Snapshot = 2,
}

/// The header at the start of every file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) kind: FileKind,
    pub(crate) key: KeyId,
    /// The number in the file's name.
    pub(crate) number: u64,
    pub(crate) salt: Salt,
}

/// The reason why a file header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderFault {
    Damaged,
    Version(u8),
}

impl FileHeader {
    pub(crate) fn encode(&self) -> [u8; FILE_HEADER] {
        let mut bytes = [0; FILE_HEADER];
        bytes[..8].copy_from_slice(&FILE_MAGIC);
        bytes[8] = VERSION;
        bytes[9] = self.kind as u8;
        bytes[10] = CIPHER;
        bytes[12..16].copy_from_slice(&self.key.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.number.to_le_bytes());
        bytes[24..56].copy_from_slice(&self.salt);

        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header and checks that it has this kind and number.
    pub(crate) fn decode(bytes: &[u8], kind: FileKind, number: u64) -> Result<Self, HeaderFault> {
        let bytes: &[u8; FILE_HEADER] = bytes.first_chunk().ok_or(HeaderFault::Damaged)?;

        // The checksum comes before the version, so that a flipped bit is not reported as a newer release.
        if bytes[..8] != FILE_MAGIC || crc32c::crc32c(&bytes[..60]) != u32_at(bytes, 60) {
            return Err(HeaderFault::Damaged);
        }

        if bytes[8] != VERSION {
            return Err(HeaderFault::Version(bytes[8]));
        }

        // An intact file under another name would be replayed in the wrong place.
        if bytes[9] != kind as u8 || bytes[10] != CIPHER || u64_at(bytes, 16) != number {
            return Err(HeaderFault::Damaged);
        }

        let mut salt = [0; 32];
        salt.copy_from_slice(&bytes[24..56]);
        Ok(Self { kind, key: KeyId(u32_at(bytes, 12)), number, salt })
    }
}

/// A frame's plaintext header. It must not be trusted until the tag is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    /// Payload size in bytes.
    pub(crate) length: u32,
    /// Position in the file, counting from 0. Used as the nonce.
    pub(crate) sequence: u64,
    /// Depends on the kind. Usually the record's log index.
    pub(crate) index: u64,
    /// The offset up to which the file was durable when the frame was encrypted.
    pub(crate) synced: u64,
    body_crc: u32,
}

impl Frame {
    /// Returns the size in the file, including header and tag.
    pub(crate) fn size(&self) -> usize {
        FRAME_OVERHEAD + self.length as usize
    }
}

/// The reason why a frame cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameFault {
    /// A checksum is invalid, or bytes are missing.
    Damaged,
    /// The checksums are valid but the tag is not, because of a wrong key or a moved frame.
    Forged,
}

/// A file's derived key and checksum seed.
pub(crate) struct FileKey {
    key: LessSafeKey,
    seed: u32,
}

impl std::fmt::Debug for FileKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("FileKey(..)")
    }
}

impl FileKey {
    /// Derives the key of the file with this header.
    pub(crate) fn derive(master: &Key, header: &FileHeader) -> Self {
        let encoded = header.encode();
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, &header.salt).extract(master.secret());
        let info = [PURPOSE, &encoded[..]];
        let okm = secret.expand(&info, &AES_256_GCM).expect("32 bytes are within HKDF's limit");
        Self { key: LessSafeKey::new(UnboundKey::from(okm)), seed: crc32c::crc32c(&header.salt) }
    }

    /// Encrypts `payload` and appends the frame to `out`. `meta` provides the header fields and the frame's offset in
    /// the file.
    pub(crate) fn seal(&self, meta: FrameMeta, payload: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.reserve(FRAME_OVERHEAD + payload.len());

        let length = u32::try_from(payload.len()).expect("callers stay within MAX_PAYLOAD");
        // The checksums in the header are still zero. They cover the ciphertext, so they are filled in afterwards.
        let mut header = meta.header(length);
        out.extend_from_slice(&header);
        out.extend_from_slice(payload);

        let tag = self
            .key
            .seal_in_place_separate_tag(
                nonce(meta.sequence),
                Aad::from(associated_data(meta.offset, &header)),
                &mut out[start + FRAME_HEADER..],
            )
            .expect("a payload within MAX_PAYLOAD is within the cipher's limit");
        out.extend_from_slice(tag.as_ref());

        // The header's checksum covers the body's checksum, so it comes last.
        let body_crc = crc32c::crc32c_append(self.seed, &out[start + FRAME_HEADER..]);
        header[12..16].copy_from_slice(&body_crc.to_le_bytes());
        let crc = crc32c::crc32c_append(self.seed, &header[..44]);
        header[44..].copy_from_slice(&crc.to_le_bytes());

        out[start..start + FRAME_HEADER].copy_from_slice(&header);
    }

    /// Parses the frame header at the start of `bytes`. Returns `None` if its checksum is invalid.
    pub(crate) fn header(&self, bytes: &[u8]) -> Option<Frame> {
        let bytes = bytes.get(..FRAME_HEADER)?;
        if bytes[..4] != FRAME_MAGIC || crc32c::crc32c_append(self.seed, &bytes[..44]) != u32_at(bytes, 44) {
            return None;
        }

        let frame = Frame {
            kind: bytes[4],
            length: u32_at(bytes, 8),
            body_crc: u32_at(bytes, 12),
            sequence: u64_at(bytes, 16),
            index: u64_at(bytes, 24),
            synced: u64_at(bytes, 32),
        };

        (frame.length as usize <= MAX_PAYLOAD).then_some(frame)
    }

    /// Verifies the frame at the start of `bytes`, which were read from `offset`, and decrypts it in place. Returns the
    /// header and the payload. After an error, `bytes` may have been modified.
    pub(crate) fn open<'a>(&self, offset: u64, bytes: &'a mut [u8]) -> Result<(Frame, &'a [u8]), FrameFault> {
        let frame = self.header(bytes).ok_or(FrameFault::Damaged)?;
        let (header, rest) = bytes.split_at_mut(FRAME_HEADER);
        let body = rest.get_mut(..frame.length as usize + TAG).ok_or(FrameFault::Damaged)?;

        // The checksum comes before the tag, so that a tag failure means a wrong key or a moved frame, and not bit rot.
        if crc32c::crc32c_append(self.seed, body) != frame.body_crc {
            return Err(FrameFault::Damaged);
        }

        let payload = self
            .key
            .open_in_place(nonce(frame.sequence), Aad::from(associated_data(offset, header)), body)
            .map_err(|_| FrameFault::Forged)?;
        Ok((frame, payload))
    }
}

/// A frame's header fields and its offset in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameMeta {
    pub(crate) kind: u8,
    pub(crate) sequence: u64,
    pub(crate) index: u64,
    pub(crate) synced: u64,
    pub(crate) offset: u64,
}

impl FrameMeta {
    fn header(&self, length: u32) -> [u8; FRAME_HEADER] {
        let mut header = [0; FRAME_HEADER];
        header[..4].copy_from_slice(&FRAME_MAGIC);
        header[4] = self.kind;
        header[8..12].copy_from_slice(&length.to_le_bytes());
        header[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        header[24..32].copy_from_slice(&self.index.to_le_bytes());
        header[32..40].copy_from_slice(&self.synced.to_le_bytes());
        header
    }
}

fn nonce(sequence: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&sequence.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Returns the associated data: the offset and the header without its checksums.
fn associated_data(offset: u64, header: &[u8]) -> [u8; 48] {
    let mut bytes = [0; 48];
    bytes[..8].copy_from_slice(&offset.to_le_bytes());
    bytes[8..20].copy_from_slice(&header[..12]);
    bytes[20..48].copy_from_slice(&header[16..44]);
    bytes
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}
