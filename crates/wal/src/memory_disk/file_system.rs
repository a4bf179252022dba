//! The contents of a simulated disk: each file's durable content, visible content and unsynced writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::disk::DiskError;

/// A deterministic random number generator (splitmix64).
#[derive(Clone, Copy, Debug)]
pub(super) struct SplitMix(pub(super) u64);

impl SplitMix {
    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ (mixed >> 31)).checked_rem(bound).unwrap_or(0)
    }
}

/// A file, independent of its name.
#[derive(Clone, Debug, Default)]
struct Inode {
    visible: Vec<u8>,
    durable: Vec<u8>,
    /// Writes since the last sync.
    unsynced: Vec<(u64, Vec<u8>)>,
    /// Tracks the open handles.
    held: Weak<()>,
}

impl Inode {
    fn is_held(&self) -> bool {
        self.held.strong_count() > 0
    }
}

/// A directory change: a name and the inode that it now refers to, if any.
type Entry = (String, Option<u64>);

/// All files and directory entries.
#[derive(Clone, Debug, Default)]
pub(super) struct FileSystem {
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    visible: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    /// Directory changes since the last sync. Each atomically changes one or two entries.
    unsynced: Vec<Vec<Entry>>,
}

impl FileSystem {
    pub(super) fn create(&mut self, name: &str) -> Result<(), DiskError> {
        if self.visible.contains_key(name) {
            return Err(DiskError::Exists { name: name.to_owned() });
        }

        self.next_inode += 1;
        self.inodes.insert(self.next_inode, Inode::default());
        self.link(vec![(name.to_owned(), Some(self.next_inode))]);
        Ok(())
    }

    pub(super) fn content(&self, name: &str) -> Option<&Vec<u8>> {
        self.inodes.get(self.visible.get(name)?).map(|inode| &inode.visible)
    }

    /// Returns a file's inode number, and a handle that keeps its content alive.
    pub(super) fn open(&mut self, name: &str) -> Option<(u64, Arc<()>)> {
        let number = *self.visible.get(name)?;
        let inode = self.inodes.get_mut(&number)?;

        let held = inode.held.upgrade().unwrap_or_default();
        inode.held = Arc::downgrade(&held);
        Some((number, held))
    }

    pub(super) fn inode(&self, number: u64) -> Option<&Vec<u8>> {
        self.inodes.get(&number).map(|inode| &inode.visible)
    }

    /// Returns the size of all files that have a name or are open.
    pub(super) fn used(&self) -> u64 {
        let takes_space =
            |number: &u64, inode: &Inode| inode.is_held() || self.visible.values().any(|visible| visible == number);
        self.inodes
            .iter()
            .filter(|(number, inode)| takes_space(number, inode))
            .map(|(_, inode)| inode.visible.len() as u64)
            .sum()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.visible.keys().cloned().collect()
    }

    /// Writes as much as fits.
    pub(super) fn write(
        &mut self,
        name: &str,
        offset: u64,
        bytes: &[u8],
        capacity: Option<u64>,
    ) -> Result<(), DiskError> {
        let used = if capacity.is_some() { self.used() } else { 0 };
        let inode = self.find(name)?;

        let length = inode.visible.len() as u64;
        // Overwriting needs no space, so the file may grow to its length plus the free space.
        let available = capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(used)).saturating_add(length);
        let fitting = usize::try_from(available.saturating_sub(offset)).unwrap_or(usize::MAX).min(bytes.len());

        put(&mut inode.visible, offset, &bytes[..fitting]);
        inode.unsynced.push((offset, bytes[..fitting].to_vec()));
        if fitting < bytes.len() { Err(DiskError::Full { name: name.to_owned() }) } else { Ok(()) }
    }

    pub(super) fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        let inode = self.find(name)?;
        inode.unsynced.clear();
        inode.durable.clone_from(&inode.visible);
        Ok(())
    }

    pub(super) fn overwrite(&mut self, name: &str, content: Vec<u8>) {
        if self.create(name).is_ok() {
            self.sync_directory();
        }

        if let Ok(inode) = self.find(name) {
            *inode =
                Inode { visible: content.clone(), durable: content, unsynced: Vec::new(), held: inode.held.clone() };
        }
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        let inode = *self.visible.get(from).ok_or_else(|| super::missing(from))?;
        self.link(vec![(from.to_owned(), None), (to.to_owned(), Some(inode))]);
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        if !self.visible.contains_key(name) {
            return Err(super::missing(name));
        }

        self.link(vec![(name.to_owned(), None)]);
        Ok(())
    }

    pub(super) fn sync_directory(&mut self) {
        self.durable.clone_from(&self.visible);
        self.unsynced.clear();

        // No crash can bring back a file that has no durable name, so only open handles still need it.
        let durable = &self.durable;
        self.inodes.retain(|number, inode| inode.is_held() || durable.values().any(|named| named == number));
    }

    /// Keeps the synced data, a prefix of the directory changes, and all, none or part of each unsynced write.
    pub(super) fn power_cut(&mut self, rng: &mut SplitMix) {
        let surviving = rng.below(self.unsynced.len() as u64 + 1) as usize;
        let mut names = self.durable.clone();
        for entry in self.unsynced.drain(..).take(surviving).flatten() {
            set(&mut names, entry);
        }

        // Each write is decided separately, so a later one can survive an earlier one, as on a real disk.
        for inode in self.inodes.values_mut() {
            for (offset, bytes) in std::mem::take(&mut inode.unsynced) {
                let surviving = match rng.below(3) {
                    0 => 0,
                    1 => bytes.len(),
                    _ => rng.below(bytes.len() as u64 + 1) as usize,
                };
                put(&mut inode.durable, offset, &bytes[..surviving]);
            }
            inode.visible.clone_from(&inode.durable);
        }

        self.visible = names;
        self.sync_directory();
    }

    fn find(&mut self, name: &str) -> Result<&mut Inode, DiskError> {
        let number = self.visible.get(name).ok_or_else(|| super::missing(name))?;
        self.inodes.get_mut(number).ok_or_else(|| super::missing(name))
    }

    fn link(&mut self, change: Vec<Entry>) {
        for entry in &change {
            set(&mut self.visible, entry.clone());
        }
        self.unsynced.push(change);
    }
}

fn set(names: &mut BTreeMap<String, u64>, (name, inode): Entry) {
    match inode {
        Some(inode) => drop(names.insert(name, inode)),
        None => drop(names.remove(&name)),
    }
}

/// Writes into a file. A hole left by a lost earlier write reads as zeros.
fn put(content: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    // A lost write must not extend the file.
    if bytes.is_empty() {
        return;
    }

    let start = offset as usize;
    let end = start + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[start..end].copy_from_slice(bytes);
}
