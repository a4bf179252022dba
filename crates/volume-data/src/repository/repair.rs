//! Repairs a repository by rebuilding its index from the blobs that are intact. A backup stores every blob that the
//! index lacks, so the next one replaces the damaged data that the volume still has.
//!
//! All removals come last, after the intact blobs are stored and indexed, and after a second read has confirmed each
//! damaged file. An interruption or a faulty read therefore loses nothing.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use rustic_core::repofile::{IndexBlob, IndexFile, IndexPack};
use rustic_core::{FileType, Id};
use tracing::warn;

use super::backend::path;
use super::raw::{RawFiles, has_id};
use super::{Repository, wrong_key};
use crate::job::Job;
use crate::key::RepositoryKey;
use crate::store::{Store, file_name};

/// An index file is written once it has this many blobs, which take about 3 MiB.
const BLOBS_PER_INDEX: usize = 20_000;

impl Repository {
    /// Reads the whole repository, and removes its damaged parts. Call [`Repository::open_or_create`] next, which
    /// replaces a lost config file, and then take a backup.
    ///
    /// # Errors
    /// Fails if the store is unavailable or full, or if the key is wrong. The call can be repeated.
    pub fn repair(store: Arc<dyn Store>, key: &RepositoryKey, job: &Job) -> io::Result<()> {
        let raw = RawFiles::new(store, key, job)?;
        let mut repair = Repair::new(&raw);

        // With a wrong key, every file would appear damaged.
        if !repair.visit_encrypted(FileType::Config, &Id::default())? && !is_right_key(&raw)? {
            return Err(wrong_key());
        }

        repair.replace_damaged_keys(key)?;
        for id in raw.list(FileType::Snapshot)? {
            repair.visit_encrypted(FileType::Snapshot, &id)?;
        }

        let old_indexes = raw.list(FileType::Index)?;
        repair.write_new_index(&old_indexes)?;
        repair.confirm_damage()?;

        for id in &old_indexes {
            raw.remove(FileType::Index, id)?;
        }
        for file in &repair.damaged {
            warn!(file = path(file.kind, &file.id), "removing a damaged file from a repository");
            raw.remove(file.kind, &file.id)?;
        }
        Ok(())
    }
}

/// Returns whether the key decrypts the repository, without using its config file. Any key suits an empty repository.
pub(super) fn is_right_key(raw: &RawFiles) -> io::Result<bool> {
    let mut is_empty = true;
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
        for id in raw.list(kind)? {
            is_empty = false;

            let content = raw.read(kind, &id)?;
            if has_id(&content, &id) {
                return Ok(raw.decrypt(&content).is_some() || raw.decode_header(&content).is_some());
            }
        }
    }

    Ok(is_empty)
}

struct DamagedFile {
    kind: FileType,
    id: Id,
    /// The hash of the content that was read.
    hash: String,
}

/// The steps of a repair that only read and add files.
struct Repair<'a> {
    raw: &'a RawFiles,
    visited_packs: HashSet<Id>,
    damaged: Vec<DamagedFile>,
    unwritten: IndexFile,
    unwritten_blobs: usize,
}

impl<'a> Repair<'a> {
    fn new(raw: &'a RawFiles) -> Self {
        Self {
            raw,
            visited_packs: HashSet::new(),
            damaged: Vec::new(),
            unwritten: IndexFile::default(),
            unwritten_blobs: 0,
        }
    }

    fn record_damage(&mut self, kind: FileType, id: &Id, content: &[u8]) {
        self.damaged.push(DamagedFile { kind, id: *id, hash: file_name(content) });
    }

    /// Reads each damaged file again, and fails if the content differs, because then the read was at fault.
    fn confirm_damage(&self) -> io::Result<()> {
        for DamagedFile { kind, id, hash } in &self.damaged {
            if file_name(&self.raw.read(*kind, id)?) != *hash {
                return Err(io::Error::other(format!("two reads of {} returned different content", path(*kind, id))));
            }
        }
        Ok(())
    }

    /// Returns whether a file can be decrypted, and records it as damaged if not.
    fn visit_encrypted(&mut self, kind: FileType, id: &Id) -> io::Result<bool> {
        let content = self.raw.read(kind, id)?;
        let is_intact = self.raw.decrypt(&content).is_some();
        if !is_intact {
            self.record_damage(kind, id, &content);
        }
        Ok(is_intact)
    }

    fn replace_damaged_keys(&mut self, key: &RepositoryKey) -> io::Result<()> {
        let keys = self.raw.list(FileType::Key)?;
        let mut needs_key = keys.is_empty();
        for id in &keys {
            let content = self.raw.read(FileType::Key, id)?;
            if !has_id(&content, id) {
                self.record_damage(FileType::Key, id, &content);
                needs_key = true;
            }
        }

        if needs_key {
            let id = self.raw.write(FileType::Key, key.file.clone().into_bytes())?;
            // The new file may have overwritten the damaged one.
            self.damaged.retain(|file| file.id != id);
        }
        Ok(())
    }

    fn write_new_index(&mut self, old_indexes: &[Id]) -> io::Result<()> {
        let packs = self.raw.list(FileType::Pack)?;

        // The old index comes first, because it also knows the blobs of a pack that has lost its header.
        for id in old_indexes {
            self.visit_index(id)?;
        }
        for id in &packs {
            self.visit_pack(id, &[])?;
        }

        self.flush()
    }

    fn visit_index(&mut self, id: &Id) -> io::Result<()> {
        let content = self.raw.read(FileType::Index, id)?;
        let Some(index) = self.raw.decode_index(&content) else {
            self.record_damage(FileType::Index, id, &content);
            return Ok(());
        };

        // A pack that is marked for deletion may have the last intact copy of a blob. The next prune marks it again.
        for pack in index.packs.iter().chain(&index.packs_to_delete).filter(|pack| !pack.blobs.is_empty()) {
            self.visit_pack(&pack.id, &pack.blobs)?;
        }
        Ok(())
    }

    /// Adds a pack to the new index. The intact blobs of a damaged pack are stored in a new one. `indexed` is the old
    /// index's list of its blobs, which replaces a lost header.
    fn visit_pack(&mut self, id: &Id, indexed: &[IndexBlob]) -> io::Result<()> {
        if !self.visited_packs.insert(*id) {
            return Ok(());
        }

        let content = self.raw.read(FileType::Pack, id)?;
        if let Some(pack) = self.raw.check_pack(id, &content) {
            return self.add(pack);
        }

        self.record_damage(FileType::Pack, id, &content);

        let entries = self.raw.decode_header(&content).unwrap_or_else(|| indexed.to_vec());
        let intact: Vec<_> = entries.iter().filter_map(|entry| self.raw.intact_blob(&content, entry)).collect();
        if intact.is_empty() {
            return Ok(());
        }
        self.add(self.raw.write_pack(&intact)?)
    }

    fn add(&mut self, pack: IndexPack) -> io::Result<()> {
        self.unwritten_blobs += pack.blobs.len();
        self.unwritten.packs.push(pack);

        if self.unwritten_blobs >= BLOBS_PER_INDEX {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unwritten_blobs = 0;
        self.raw.write_index(&std::mem::take(&mut self.unwritten))
    }
}
