//! Checks that untrusted entries form a tree that can be written.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::entry::{Entry, Kind, as_path, join};
use crate::scan::DEPTH_MAX;
use crate::volume_dir::remove;
use crate::writer::{set_metadata, split};

/// Linux's limits on a file name and on the target of a symlink.
const NAME_BYTES_MAX: usize = 255;
const TARGET_BYTES_MAX: usize = 4095;

const NANOS_PER_SECOND: u32 = 1_000_000_000;

#[derive(Default)]
pub(super) struct TreeValidator {
    /// The paths of the directories from the root to the latest entry.
    open: Vec<Vec<u8>>,
    previous: Vec<u8>,
}

impl TreeValidator {
    pub(super) fn has_root(&self) -> bool {
        !self.open.is_empty()
    }

    pub(super) fn push(&mut self, entry: &Entry) -> io::Result<()> {
        let is_directory = entry.kind == Kind::Directory;
        let is_next = if self.has_root() { self.advance(&entry.path) } else { is_directory && entry.path.is_empty() };
        if is_directory {
            self.open.push(entry.path.clone());
        }

        if !is_next || self.open.len() > DEPTH_MAX || !has_valid_metadata(entry) {
            return Err(io::Error::other(format!("the entry {:?} is invalid or out of order", entry.path())));
        }
        Ok(())
    }

    /// Returns whether a scan could visit this path next.
    fn advance(&mut self, path: &[u8]) -> bool {
        let Ok((parent, name)) = split(path) else { return false };
        let name = name.as_encoded_bytes();
        if !is_valid_string(name, NAME_BYTES_MAX) || join(parent, name) != path {
            return false;
        }

        let Some(depth) = self.open.iter().rposition(|dir| dir == parent) else { return false };
        self.open.truncate(depth + 1);

        let previous = std::mem::replace(&mut self.previous, path.to_vec());
        as_path(&previous) < as_path(path)
    }
}

fn has_valid_metadata(entry: &Entry) -> bool {
    let is_valid_kind = match &entry.kind {
        Kind::Symlink(target) => is_valid_string(target, TARGET_BYTES_MAX),
        Kind::CharDevice(device) | Kind::BlockDevice(device) => u32::try_from(*device).is_ok(),
        Kind::File | Kind::Directory | Kind::Fifo => true,
    };
    is_valid_kind && entry.mode <= 0o7777 && entry.stamp.modified.nanos < NANOS_PER_SECOND
}

fn is_valid_string(bytes: &[u8], length_max: usize) -> bool {
    (1..=length_max).contains(&bytes.len()) && !bytes.contains(&0)
}

/// Sets an entry's extended attributes on a scratch file in `dir`, because file systems differ in which they accept.
pub(super) fn try_attributes(entry: &Entry, dir: &Path) -> io::Result<()> {
    if entry.attributes.is_empty() {
        return Ok(());
    }

    let probe = dir.join("probe");
    remove(&probe)?;
    match entry.kind {
        Kind::File => fs::write(&probe, [])?,
        Kind::Directory => fs::create_dir(&probe)?,
        // The attributes of other types are not written.
        _ => return Ok(()),
    }

    set_metadata(&File::open(&probe)?, entry)
}
