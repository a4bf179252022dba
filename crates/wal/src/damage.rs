//! Errors for a corrupted or unreadable log directory, which name the file and offset.

use crate::disk::DiskError;
use crate::envelope::{FileHeader, FileKey, FileKind, HeaderFault, VERSION};
use crate::keys::{KeyId, KeyRing};

/// Corruption of data that was once durable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} is damaged at byte {offset}{}: {what}", index.map(|i| format!(" (log index {i})")).unwrap_or_default())]
pub struct Damage {
    /// The affected file.
    pub file: String,
    /// Offset of the corrupted record or header.
    pub offset: u64,
    /// Log index of that record, if known.
    pub index: Option<u64>,
    /// What is wrong.
    pub what: &'static str,
}

/// An error while opening a log or a snapshot. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Acknowledged data is lost or corrupted.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The file is encrypted with a key that is not in the key ring.
    #[error(
        "{file} is encrypted with key {key}, which is not among this node's keys; restore the key file that \
         belongs to this data directory"
    )]
    UnknownKey {
        /// The affected file.
        file: String,
        /// The key ID in its header.
        key: KeyId,
    },
    /// The key ring has a different key under that ID.
    #[error(
        "{file} cannot be decrypted with key {key}: the key file does not belong to this data directory; \
         restore the one that does"
    )]
    WrongKey {
        /// The affected file.
        file: String,
        /// The key ID in its header.
        key: KeyId,
    },
    /// The file was written by a newer release.
    #[error(
        "{file} has format version {found}, this release reads up to {VERSION}; run the version of mesh that \
         wrote it, or a newer one"
    )]
    UnknownVersion {
        /// The affected file.
        file: String,
        /// Its format version.
        found: u8,
    },
    /// The directory holds a file that the log never writes.
    #[error("{file} does not belong in the data directory; move it away, or choose another directory")]
    UnknownFile {
        /// The file's name.
        file: String,
    },
    /// The disk failed.
    #[error("the data directory cannot be read")]
    Disk(#[from] DiskError),
}

/// Verifies a file's header and derives its key.
pub(crate) fn open_header(
    keys: &KeyRing,
    file: &str,
    bytes: &[u8],
    kind: FileKind,
    number: u64,
) -> Result<(FileHeader, FileKey), OpenError> {
    let header = FileHeader::decode(bytes, kind, number).map_err(|fault| match fault {
        HeaderFault::Damaged => damaged(file, 0, None, "the file's header is not readable"),
        HeaderFault::Version(found) => OpenError::UnknownVersion { file: file.to_owned(), found },
    })?;

    let master =
        keys.get(header.key).ok_or_else(|| OpenError::UnknownKey { file: file.to_owned(), key: header.key })?;
    let key = FileKey::derive(master, &header);

    Ok((header, key))
}

pub(crate) fn damaged(file: &str, offset: u64, index: Option<u64>, what: &'static str) -> OpenError {
    Damage { file: file.to_owned(), offset, index, what }.into()
}
