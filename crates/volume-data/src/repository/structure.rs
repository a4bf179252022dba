//! Checks that the store has everything that a new backup refers to.
//!
//! The check lists the packs, and reads the index and the backup's directories. It reads no file content.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;

use rustic_core::repofile::{IndexFile, IndexId, Node, PackId, SnapshotFile};
use rustic_core::{FileType, ReadBackend, TreeId, WriteBackend};

use super::Repository;
use super::backend::damaged;
use super::blobs::{Blob, Blobs};

/// What is wrong with a draft.
#[derive(Debug, thiserror::Error)]
enum Defect {
    #[error("pack {0} is missing or has the wrong size")]
    LostPack(PackId),
    #[error("the index lacks {} blob {}", .0.kind, .0.id)]
    MissingBlob(Blob),
    #[error("{0:?} is incomplete")]
    Incomplete(String),
    #[error("{stored} of {expected} files were stored")]
    WrongCount { stored: u64, expected: u64 },
}

/// The indexed packs that the store does not list with the right size.
#[derive(Default)]
struct LostPacks {
    expected_sizes: BTreeMap<PackId, u32>,
    /// The index files that name them.
    indexes: BTreeSet<IndexId>,
}

impl Repository {
    /// Checks that a draft of `entry_count` entries is complete, and stores any twin that rustic left out.
    ///
    /// Fails with [`io::ErrorKind::InvalidData`] if it is not complete.
    pub(super) fn check_draft(&self, draft: &SnapshotFile, entry_count: u64) -> io::Result<()> {
        let mut walk = Walk::run(self, draft.tree)?;
        if !walk.missing_twins.is_empty() {
            walk.blobs.store_again(&walk.missing_twins)?;
            // Only one index is in memory at a time.
            drop(walk);
            walk = Walk::run(self, draft.tree)?;
        }

        if let Some(blob) = walk.missing_twins.first() {
            return Err(damaged(Defect::MissingBlob(*blob)));
        }
        if walk.entry_count != entry_count {
            return Err(damaged(Defect::WrongCount { stored: walk.entry_count, expected: entry_count }));
        }
        drop(walk);

        match self.find_lost_packs()?.expected_sizes.into_keys().next() {
            Some(pack) => Err(damaged(Defect::LostPack(pack))),
            None => Ok(()),
        }
    }

    /// Removes vanished and truncated packs from the index, so that a backup stores their data again. Returns whether
    /// there were any.
    pub(super) fn unindex_lost_packs(&self) -> io::Result<bool> {
        let lost = self.find_lost_packs()?;

        // A faulty listing must not cost older backups their index.
        for (pack, size) in &lost.expected_sizes {
            if self.backend.has_pack(pack, *size)? {
                return Err(io::Error::other(format!("the store has pack {pack}, but does not list it correctly")));
            }
        }

        for id in &lost.indexes {
            let mut index: IndexFile = self.run(self.inner.get_file(id))?;
            index.packs.retain(|pack| !lost.expected_sizes.contains_key(&pack.id));
            index.packs_to_delete.retain(|pack| !lost.expected_sizes.contains_key(&pack.id));

            self.raw.write_index(&index)?;
            self.run(self.backend.remove(FileType::Index, id, false))?;
        }

        Ok(!lost.indexes.is_empty())
    }

    fn find_lost_packs(&self) -> io::Result<LostPacks> {
        // A pack is written before its index, so in this order a concurrent backup's packs do not appear lost.
        let indexes = self.run(self.inner.list::<IndexId>())?.collect();
        let sizes: HashMap<_, _> = self.run(self.backend.list_with_size(FileType::Pack))?.into_iter().collect();

        let mut lost = LostPacks::default();
        for file in self.run(self.inner.stream_files_list::<IndexFile>(indexes))? {
            let (id, index) = self.run(file)?;
            let live = index.packs.iter().filter(|pack| sizes.get(&*pack.id) != Some(&pack.pack_size()));
            // No backup needs a marked pack, but a missing one would fail every verification.
            let marked = index.packs_to_delete.iter().filter(|pack| !sizes.contains_key(&*pack.id));

            for pack in live.chain(marked) {
                lost.expected_sizes.insert(pack.id, pack.pack_size());
                lost.indexes.insert(id);
            }
        }

        Ok(lost)
    }
}

/// Looks up every blob of a snapshot in the stored index.
struct Walk<'a> {
    blobs: Blobs<'a>,
    entry_count: u64,
    /// The blobs of which only the twin is stored.
    missing_twins: BTreeSet<Blob>,
}

impl<'a> Walk<'a> {
    fn run(repository: &'a Repository, root: TreeId) -> io::Result<Self> {
        let mut walk = Self { blobs: Blobs::load(repository)?, entry_count: 0, missing_twins: BTreeSet::new() };
        let mut pending = vec![root];

        while let Some(tree) = pending.pop() {
            repository.backend.job.check()?;
            walk.require(Blob::tree(tree))?;

            // Reversing visits the directories in the order in which they were packed, which suits reading ahead.
            for node in walk.blobs.read_tree(tree)?.nodes.iter().rev() {
                walk.check_node(node)?;
                pending.extend(node.subtree);
            }
        }

        Ok(walk)
    }

    fn check_node(&mut self, node: &Node) -> io::Result<()> {
        let mut size = 0;
        for id in node.content.iter().flatten() {
            size += self.require(Blob::data(*id))?;
        }

        if size != node.meta.size || node.is_dir() != node.subtree.is_some() {
            return Err(damaged(Defect::Incomplete(node.name.clone())));
        }

        self.entry_count += 1;
        Ok(())
    }

    /// Returns a blob's length. Fails unless the blob or its twin is indexed.
    fn require(&mut self, blob: Blob) -> io::Result<u64> {
        if let Some(length) = self.blobs.length(blob) {
            return Ok(length);
        }

        self.missing_twins.insert(blob);
        self.blobs.length(blob.twin()).ok_or_else(|| damaged(Defect::MissingBlob(blob)))
    }
}
