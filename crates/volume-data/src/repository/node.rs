//! Converts between entries and restic's tree nodes.

use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::OsStrExt;

use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::json;

use crate::entry::{Entry, Kind, Stamp, Time, as_path};

/// The directory in a snapshot that holds the volume. A snapshot's root has no owner or mode of its own.
pub(super) const ROOT: &str = "data";

/// The setuid, setgid and sticky bits, and their positions in Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

pub(super) fn from_entry(entry: &Entry) -> serde_json::Result<Node> {
    let (node_type, type_bits) = match &entry.kind {
        Kind::File => (NodeType::File, 0),
        Kind::Directory => (NodeType::Dir, 1 << 31),
        Kind::Symlink(target) => (NodeType::from_link(as_path(target)), 1 << 27),
        Kind::Fifo => (NodeType::Fifo, 1 << 25),
        Kind::BlockDevice(device) => (NodeType::Dev { device: *device }, 1 << 26),
        Kind::CharDevice(device) => (NodeType::Chardev { device: *device }, 1 << 26 | 1 << 21),
    };
    let special: u32 = SPECIAL_BITS.iter().filter(|(unix, _)| entry.mode & unix != 0).map(|(_, go)| go).sum();
    let time = |(seconds, nanos): Time| Some(Timestamp::new(seconds, nanos as i32).unwrap_or_default());
    // rustic does not export the type of an attribute.
    let attribute = |(name, value): &(String, Vec<u8>)| {
        let value = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, value);
        serde_json::from_value(json!({ "name": name, "value": value }))
    };
    let metadata = Metadata {
        mode: Some(type_bits | special | entry.mode & 0o777),
        mtime: time(entry.stamp.modified),
        atime: time(entry.stamp.modified),
        ctime: time(if entry.is_recent { unique_time() } else { entry.stamp.changed }),
        uid: Some(entry.uid),
        gid: Some(entry.gid),
        inode: entry.stamp.inode,
        // Device numbers can change at boot, and only hard links need them.
        device_id: entry.link_group().map_or(0, |(device, _)| device),
        size: if entry.kind == Kind::File { entry.stamp.size } else { 0 },
        links: entry.links,
        extended_attributes: entry.attributes.iter().map(attribute).collect::<serde_json::Result<_>>()?,
        ..Metadata::default()
    };
    Ok(Node::new_node(entry.path().file_name().unwrap_or(ROOT.as_ref()), node_type, metadata))
}

/// Returns a random time in 1970.
///
/// A recent file may change without changing its stamp. rustic reads a file only if its times differ from those in the
/// previous backup, in which the file may have been recent too.
fn unique_time() -> Time {
    let random = RandomState::new().hash_one(());
    ((random >> 40).cast_signed(), (random % 1_000_000_000) as u32)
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
    let (meta, mode) = (&node.meta, node.meta.mode.unwrap_or(0o700));
    let special: u32 = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(unix, _)| unix).sum();
    let nanos = meta.mtime.unwrap_or_default().as_nanosecond();
    let modified = (nanos.div_euclid(1_000_000_000) as i64, nanos.rem_euclid(1_000_000_000) as u32);
    Some(Entry {
        path,
        kind,
        mode: special | mode & 0o777,
        uid: meta.uid.unwrap_or_default(),
        gid: meta.gid.unwrap_or_default(),
        links: meta.links,
        stamp: Stamp { device: meta.device_id, inode: meta.inode, size: meta.size, modified, changed: modified },
        attributes: meta
            .extended_attributes
            .iter()
            .map(|one| (one.name.clone(), one.value.clone().unwrap_or_default()))
            .collect(),
        is_recent: false,
    })
}
