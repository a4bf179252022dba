//! Reads blobs, and works around rustic's confusion of *twins*: a tree and a data blob with the same bytes.
//!
//! restic identifies a blob by its type and its hash. rustic 0.13 ignores the type when it writes and prunes, so it
//! keeps only one twin. A file that holds `{"nodes":[]}` and a newline is the twin of every empty directory. The bytes
//! are never lost, so either twin can be recreated from the other.

use std::collections::{BTreeSet, HashSet};
use std::io;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, IndexFile, Tree};
use rustic_core::{BlobId, DataId, IndexedFullStatus, TreeId};

use super::Repository;
use super::backend::damaged;

/// The identity of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Blob {
    pub(super) kind: BlobType,
    pub(super) id: BlobId,
}

impl Blob {
    pub(super) fn tree(id: TreeId) -> Self {
        Self { kind: BlobType::Tree, id: id.into() }
    }

    pub(super) fn data(id: DataId) -> Self {
        Self { kind: BlobType::Data, id: id.into() }
    }

    pub(super) fn twin(self) -> Self {
        match self.kind {
            BlobType::Tree => Self::data(self.id.into()),
            BlobType::Data => Self::tree(self.id.into()),
        }
    }
}

/// A repository with its index, as the store had it when this value was loaded.
pub(super) struct Blobs<'a> {
    repository: &'a Repository,
    pub(super) indexed: rustic_core::Repository<IndexedFullStatus>,
}

impl<'a> Blobs<'a> {
    pub(super) fn load(repository: &'a Repository) -> io::Result<Self> {
        Ok(Self { repository, indexed: repository.run(repository.reopen()?.to_indexed())? })
    }

    /// Returns the length of a blob's content, or `None` if the index lacks the blob.
    pub(super) fn length(&self, blob: Blob) -> Option<u64> {
        let entry = match blob.kind {
            BlobType::Tree => self.indexed.get_index_entry(&TreeId::from(blob.id)),
            BlobType::Data => self.indexed.get_index_entry(&DataId::from(blob.id)),
        };
        entry.ok().map(|entry| entry.data_length().into())
    }

    pub(super) fn contains(&self, blob: Blob) -> bool {
        self.length(blob).is_some()
    }

    /// Reads a blob, or its twin if only that is stored.
    pub(super) fn read(&self, blob: Blob) -> io::Result<Bytes> {
        let stored = if !self.contains(blob) && self.contains(blob.twin()) { blob.twin() } else { blob };
        self.repository.run(self.indexed.cat_blob(stored.kind, stored.id.to_hex().as_str()))
    }

    pub(super) fn read_tree(&self, id: TreeId) -> io::Result<Tree> {
        serde_json::from_slice(&self.read(Blob::tree(id))?).map_err(damaged)
    }

    /// Stores each blob in a new pack, and indexes those packs.
    pub(super) fn store_again(&self, blobs: &BTreeSet<Blob>) -> io::Result<()> {
        let mut index = IndexFile::default();
        for blob in blobs {
            index.packs.push(self.repository.raw.write_blob(*blob, &self.read(*blob)?)?);
        }

        self.repository.raw.write_index(&index)
    }
}

impl Repository {
    /// Stores all twins again. Call it between planning and executing a prune: the plan does not know the new packs, so
    /// both twins stay indexed wherever the prune is interrupted.
    pub(super) fn protect_twins(&self) -> io::Result<()> {
        let mut twins = self.find_twins()?;
        if twins.is_empty() {
            return Ok(());
        }

        let blobs = Blobs::load(self)?;
        twins.retain(|blob| blobs.contains(*blob) || blobs.contains(blob.twin()));
        blobs.store_again(&twins)
    }

    /// Reads the index twice, so that only the trees' IDs are held in memory.
    fn find_twins(&self) -> io::Result<BTreeSet<Blob>> {
        let mut trees = HashSet::new();
        self.for_each_blob(BlobType::Tree, |blob| {
            trees.insert(blob.id);
        })?;

        let mut twins = BTreeSet::new();
        self.for_each_blob(BlobType::Data, |blob| {
            if trees.contains(&blob.id) {
                twins.extend([blob, blob.twin()]);
            }
        })?;

        Ok(twins)
    }

    /// Visits the blobs of one type, including those in packs that are marked for deletion.
    fn for_each_blob(&self, kind: BlobType, mut visit: impl FnMut(Blob)) -> io::Result<()> {
        for file in self.run(self.inner.stream_files::<IndexFile>())? {
            let (_, index) = self.run(file)?;
            let blobs = index.packs.iter().chain(&index.packs_to_delete).flat_map(|pack| &pack.blobs);
            for blob in blobs.filter(|blob| blob.tpe == kind) {
                visit(Blob { kind, id: blob.id });
            }
        }

        Ok(())
    }
}
