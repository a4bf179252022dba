//! The metadata of one file, and the framing that manifests and transfers share.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Maximum size of a frame, in bytes. The largest holds a block of a file.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// A time since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Time {
    pub(crate) seconds: i64,
    pub(crate) nanos: u32,
}

impl Time {
    /// Later than every change.
    pub(crate) const NEVER: Self = Self { seconds: i64::MAX, nanos: 0 };
}

/// One file or directory. A tree is a sequence of entries in depth-first order, with names sorted bytewise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The path below the root, which has the empty path.
    #[serde(with = "serde_bytes")]
    pub(crate) path: Vec<u8>,
    pub(crate) kind: Kind,
    /// The permission, setuid, setgid and sticky bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) links: u64,
    pub(crate) stamp: Stamp,
    /// Extended attributes, including ACLs and file capabilities, sorted by name.
    pub(crate) attributes: Vec<(String, Vec<u8>)>,
    /// Whether it changed so recently that another write might leave its stamp as it is.
    pub(crate) is_recent: bool,
}

/// A file's type. Sockets are not copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    #[default]
    File,
    Directory,
    Symlink(Vec<u8>),
    Fifo,
    CharDevice(u64),
    BlockDevice(u64),
}

/// The fields that show whether a file has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) device: u64,
    pub(crate) inode: u64,
    pub(crate) size: u64,
    pub(crate) modified: Time,
    pub(crate) changed: Time,
}

/// The identity of a file, which its hard links share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct FileId {
    pub(crate) device: u64,
    inode: u64,
}

impl Stamp {
    pub(crate) fn file_id(&self) -> FileId {
        FileId { device: self.device, inode: self.inode }
    }

    /// Clears the ctime if `path` is the root, where it also changes with the volume's identity.
    pub(crate) fn comparable(self, path: &[u8]) -> Self {
        if path.is_empty() { Self { changed: Time::default(), ..self } } else { self }
    }

    pub(crate) fn of(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.size(),
            modified: Time { seconds: metadata.mtime(), nanos: metadata.mtime_nsec() as u32 },
            changed: Time { seconds: metadata.ctime(), nanos: metadata.ctime_nsec() as u32 },
        }
    }
}

impl Entry {
    pub(crate) fn path(&self) -> &Path {
        as_path(&self.path)
    }

    /// Returns the identity that this file shares with its other hard links, if it has any.
    pub(crate) fn link_group(&self) -> Option<FileId> {
        let has_other_links = self.kind == Kind::File && self.links > 1;
        has_other_links.then_some(self.stamp.file_id())
    }
}

pub(crate) fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Returns the path of a directory's child.
pub(crate) fn join(parent: &[u8], name: &[u8]) -> Vec<u8> {
    if parent.is_empty() { name.to_vec() } else { [parent, b"/", name].concat() }
}

/// Writes a value as a little-endian `u32` length and its bincode encoding.
pub(crate) fn write_frame(to: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let bytes = bincode::serde::encode_to_vec(value, bincode::config::standard()).map_err(io::Error::other)?;
    if bytes.len() > FRAME_BYTES_MAX {
        return Err(io::Error::other("a file's extended attributes exceed 4 MiB"));
    }

    to.write_all(&(bytes.len() as u32).to_le_bytes())?;
    to.write_all(&bytes)
}

pub(crate) fn read_frame<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other(format!("a frame of {length} bytes exceeds the limit")));
    }

    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes)?;

    let config = bincode::config::standard().with_limit::<{ 2 * FRAME_BYTES_MAX }>();
    match bincode::serde::decode_from_slice(&bytes, config) {
        Ok((value, used)) if used == length => Ok(value),
        Ok(_) => Err(io::Error::other("a frame has trailing bytes")),
        Err(error) => Err(io::Error::other(error)),
    }
}
