//! Converts between entries and restic's tree nodes.

use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::OsStrExt;

use base64::prelude::{BASE64_STANDARD, Engine};
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::json;

use crate::entry::{Entry, Kind, Stamp, Time, as_path};

/// The directory in a snapshot that holds the volume. A snapshot's root has no owner or mode of its own.
pub(super) const ROOT: &str = "data";

const NANOS_PER_SECOND: u32 = 1_000_000_000;

/// Go's `fs.FileMode`, in which restic stores a file's type and mode.
mod go_mode {
    pub(super) const DIRECTORY: u32 = 1 << 31;
    pub(super) const SYMLINK: u32 = 1 << 27;
    pub(super) const DEVICE: u32 = 1 << 26;
    pub(super) const NAMED_PIPE: u32 = 1 << 25;
    pub(super) const CHAR_DEVICE: u32 = DEVICE | 1 << 21;

    /// These bits are the same as in Unix.
    const PERMISSIONS: u32 = 0o777;

    struct SpecialBit {
        unix: u32,
        go: u32,
    }

    const SETUID: SpecialBit = SpecialBit { unix: 0o4000, go: 1 << 23 };
    const SETGID: SpecialBit = SpecialBit { unix: 0o2000, go: 1 << 22 };
    const STICKY: SpecialBit = SpecialBit { unix: 0o1000, go: 1 << 20 };

    pub(super) fn from_unix(unix: u32) -> u32 {
        let mut go = unix & PERMISSIONS;
        for bit in [SETUID, SETGID, STICKY] {
            if unix & bit.unix != 0 {
                go |= bit.go;
            }
        }
        go
    }

    pub(super) fn to_unix(go: u32) -> u32 {
        let mut unix = go & PERMISSIONS;
        for bit in [SETUID, SETGID, STICKY] {
            if go & bit.go != 0 {
                unix |= bit.unix;
            }
        }
        unix
    }
}

pub(super) fn from_entry(entry: &Entry) -> serde_json::Result<Node> {
    let (node_type, type_bits) = match &entry.kind {
        Kind::File => (NodeType::File, 0),
        Kind::Directory => (NodeType::Dir, go_mode::DIRECTORY),
        Kind::Symlink(target) => (NodeType::from_link(as_path(target)), go_mode::SYMLINK),
        Kind::Fifo => (NodeType::Fifo, go_mode::NAMED_PIPE),
        Kind::BlockDevice(device) => (NodeType::Dev { device: *device }, go_mode::DEVICE),
        Kind::CharDevice(device) => (NodeType::Chardev { device: *device }, go_mode::CHAR_DEVICE),
    };

    let mut extended_attributes = Vec::new();
    for (name, value) in &entry.attributes {
        // rustic does not export the type of an attribute.
        let attribute = json!({ "name": name, "value": BASE64_STANDARD.encode(value) });
        extended_attributes.push(serde_json::from_value(attribute)?);
    }

    let modified = to_timestamp(entry.stamp.modified);
    let changed = to_timestamp(if entry.is_recent { unique_time() } else { entry.stamp.changed });
    let metadata = Metadata {
        mode: Some(type_bits | go_mode::from_unix(entry.mode)),
        mtime: Some(modified),
        atime: Some(modified),
        ctime: Some(changed),
        uid: Some(entry.uid),
        gid: Some(entry.gid),
        inode: entry.stamp.inode,
        // Device numbers can change at boot, and only hard links need them.
        device_id: entry.link_group().map_or(0, |group| group.device),
        size: if entry.kind == Kind::File { entry.stamp.size } else { 0 },
        links: entry.links,
        extended_attributes,
        ..Metadata::default()
    };
    Ok(Node::new_node(entry.path().file_name().unwrap_or(ROOT.as_ref()), node_type, metadata))
}

fn to_timestamp(time: Time) -> Timestamp {
    Timestamp::new(time.seconds, time.nanos as i32).unwrap_or_default()
}

fn from_timestamp(timestamp: Timestamp) -> Time {
    // Before 1970 a timestamp's fraction is negative, which a file's never is.
    let nanos = timestamp.as_nanosecond();
    Time {
        seconds: nanos.div_euclid(NANOS_PER_SECOND.into()) as i64,
        nanos: nanos.rem_euclid(NANOS_PER_SECOND.into()) as u32,
    }
}

/// Returns a random time in 1970.
///
/// A recent file may change without changing its stamp. rustic reads a file only if its times differ from those in the
/// previous backup, in which the file may have been recent too.
fn unique_time() -> Time {
    let random = RandomState::new().hash_one(());
    Time { seconds: (random >> 40).cast_signed(), nanos: (random % u64::from(NANOS_PER_SECOND)) as u32 }
}

/// Returns `None` for a socket.
pub(super) fn to_entry(node: &Node, path: Vec<u8>) -> Option<Entry> {
    let kind = match &node.node_type {
        NodeType::File => Kind::File,
        NodeType::Dir => Kind::Directory,
        NodeType::Symlink { .. } => Kind::Symlink(node.node_type.to_link().as_os_str().as_bytes().to_vec()),
        NodeType::Fifo => Kind::Fifo,
        NodeType::Dev { device } => Kind::BlockDevice(*device),
        NodeType::Chardev { device } => Kind::CharDevice(*device),
        NodeType::Socket => return None,
    };

    let meta = &node.meta;
    let modified = from_timestamp(meta.mtime.unwrap_or_default());
    Some(Entry {
        path,
        kind,
        mode: go_mode::to_unix(meta.mode.unwrap_or(0o700)),
        uid: meta.uid.unwrap_or_default(),
        gid: meta.gid.unwrap_or_default(),
        links: meta.links,
        stamp: Stamp { device: meta.device_id, inode: meta.inode, size: meta.size, modified, changed: modified },
        attributes: meta
            .extended_attributes
            .iter()
            .map(|attribute| (attribute.name.clone(), attribute.value.clone().unwrap_or_default()))
            .collect(),
        is_recent: false,
    })
}
