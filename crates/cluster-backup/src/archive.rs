//! The backup file format, which must stay readable in all future releases.
//!
//! A file consists of the magic `meshback`, the format version (`u32`), frames of a non-zero length (`u32`) and that
//! many bytes, a zero length, and the SHA-256 of all preceding bytes. Integers are little-endian. The first frame is a
//! [`Header`] in JSON, which may gain fields. The others are the store's snapshot chunks (see `store::wire`).

use std::io::{self, Read};

use node_base::data_dir::KeyBytes;
use ring::digest::{Context as Digest, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};
use store::wire::CHUNK_LIMIT_BYTES;

/// The first bytes of every backup.
const MAGIC: &[u8; 8] = b"meshback";

/// The format version that is written. Older versions remain readable.
const VERSION: u32 = 1;

/// Maximum header size in bytes, enough for hundreds of fields.
const HEADER_LIMIT: usize = 64 << 10;

/// Metadata of a backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Header {
    /// The cluster ID.
    pub cluster: String,
    /// Name of the node that took the backup.
    pub node: String,
    /// The Mesh release that took the backup.
    pub release: String,
    /// Creation time in Unix seconds, by that node's clock.
    pub created: i64,
    /// The latest revision in the backup.
    pub revision: u64,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// Decrypts the cluster's secrets. Anyone who has it can gain administrator access.
    pub cluster_key: KeyBytes,
}

impl std::fmt::Debug for Header {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("Header");
        shown.field("cluster", &self.cluster).field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// An error while reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// Reading failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a backup.
    #[error("it is not a backup: specify a file written by `mesh backup`")]
    NotABackup,
    /// The format version is from a newer release.
    #[error(
        "it has format version {0}, but this release reads up to {VERSION}: restore it with the release that \
     wrote it"
    )]
    Newer(u32),
    /// The file is truncated.
    #[error("it is truncated after {0} bytes: copy it again, or take another backup")]
    Truncated(u64),
    /// The file is corrupted.
    #[error("it is corrupted before byte {at} ({why}): copy it again, or take another backup")]
    Damaged {
        /// Offset at which the corruption was detected.
        at: u64,
        /// What is wrong.
        why: String,
    },
}

/// Encodes a backup, yielding one buffer per chunk.
pub fn write(
    header: &Header,
    chunks: impl Iterator<Item = io::Result<Vec<u8>>>,
) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let header = serde_json::to_vec(header).map_err(io::Error::other);
    let first = header.and_then(|header| Ok([MAGIC.as_slice(), &VERSION.to_le_bytes(), &frame(&header)?].concat()));
    let frames = chunks.map(|chunk| frame(&chunk?));
    let end_marker = 0_u32.to_le_bytes().to_vec();
    let mut content = std::iter::once(first).chain(frames).chain([Ok(end_marker)]).fuse();

    // The checksum is the last piece, so the iterator ends once the digest has been taken.
    let mut digest = Some(Digest::new(&SHA256));
    std::iter::from_fn(move || {
        let Some(piece) = content.next() else {
            let checksum = digest.take()?.finish();
            return Some(Ok(checksum.as_ref().to_vec()));
        };

        if let Ok(bytes) = &piece {
            digest.as_mut()?.update(bytes);
        }
        Some(piece)
    })
}

fn frame(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes(), bytes].concat())
}

/// Reads a whole backup and passes each chunk to `take`, which may reject it. Use the chunks only if this function
/// succeeds, because the checksum is at the end.
///
/// # Errors
/// See [`ArchiveError`].
pub fn read(from: impl Read, mut take: impl FnMut(&[u8]) -> Result<(), String>) -> Result<Header, ArchiveError> {
    let mut source = Source { from, at: 0, digest: Digest::new(&SHA256) };
    if source.read_bytes(MAGIC.len())? != MAGIC {
        return Err(ArchiveError::NotABackup);
    }
    let version = source.read_u32()?;
    if version != VERSION {
        return Err(ArchiveError::Newer(version));
    }

    let header = source.frame(HEADER_LIMIT)?.ok_or_else(|| source.damaged("it has no header"))?;
    let header = serde_json::from_slice(&header).map_err(|error| source.damaged(&error.to_string()))?;
    while let Some(chunk) = source.frame(CHUNK_LIMIT_BYTES)? {
        take(&chunk).map_err(|why| source.damaged(&why))?;
    }

    // Take the digest first, because `read_bytes` adds the stored checksum to it.
    let expected = source.digest.clone().finish();
    if source.read_bytes(SHA256_OUTPUT_LEN)? != expected.as_ref() {
        return Err(source.damaged("checksum mismatch"));
    }

    match source.from.read(&mut [0])? {
        0 => Ok(header),
        _ => Err(source.damaged("trailing data after the checksum")),
    }
}

/// A reader that tracks its offset and checksum.
struct Source<R> {
    from: R,
    at: u64,
    digest: Digest,
}

impl<R: Read> Source<R> {
    /// Reads exactly `length` bytes.
    fn read_bytes(&mut self, length: usize) -> Result<Vec<u8>, ArchiveError> {
        let mut bytes = Vec::new();
        self.from.by_ref().take(length as u64).read_to_end(&mut bytes)?;
        self.at += bytes.len() as u64;
        self.digest.update(&bytes);

        if bytes.len() < length { Err(ArchiveError::Truncated(self.at)) } else { Ok(bytes) }
    }

    fn read_u32(&mut self) -> Result<u32, ArchiveError> {
        let mut bytes = [0; size_of::<u32>()];
        bytes.copy_from_slice(&self.read_bytes(size_of::<u32>())?);
        Ok(u32::from_le_bytes(bytes))
    }

    /// Reads the next frame, or returns `None` at the end marker.
    fn frame(&mut self, limit: usize) -> Result<Option<Vec<u8>>, ArchiveError> {
        match self.read_u32()? as usize {
            0 => Ok(None),
            length if length > limit => Err(self.damaged(&format!("a frame of {length} bytes exceeds the limit"))),
            length => self.read_bytes(length).map(Some),
        }
    }

    fn damaged(&self, why: &str) -> ArchiveError {
        ArchiveError::Damaged { at: self.at, why: why.to_owned() }
    }
}

#[cfg(test)]
mod tests;
