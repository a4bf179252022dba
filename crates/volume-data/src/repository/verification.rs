//! Reads a repository back to find damage.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use rand::seq::SliceRandom;
use rustic_core::repofile::IndexFile;
use rustic_core::{CheckOptions, FileType, Id};

use super::Repository;
use super::backend::{damaged, path};
use super::raw::has_id;

/// The number of slices into which packs are divided. One slice a day reads everything within any month.
pub const SLICES: u32 = 28;

/// How much a sample reads back, in bytes.
const SAMPLE_BYTES: usize = 64 << 20;

/// Which packs a verification reads. It always reads all other files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Random packs, until 64 MiB are read.
    Sample,
    /// The packs of these slices, modulo [`SLICES`]. A pack's ID determines its slice.
    Slices(Range<u32>),
    /// Every pack.
    All,
}

impl Coverage {
    fn includes(&self, pack: &Id) -> bool {
        let Self::Slices(slices) = self else { return true };
        slices.clone().take(SLICES as usize).any(|slice| slice % SLICES == pack.as_u32() % SLICES)
    }
}

impl Repository {
    /// Checks that every backup's data exists, and reads back the packs that `coverage` selects.
    ///
    /// # Errors
    /// Fails if the store is unavailable or the repository is damaged. [`super::is_damage`] distinguishes the two.
    pub fn verify(&self, coverage: Coverage) -> io::Result<()> {
        self.backend.reset();
        self.snapshot_files("")?.ensure_intact()?;
        self.verify_keys()?;
        self.verify_structure()?;
        self.verify_packs(&coverage)
    }

    /// Mesh derives the master key, but restic needs a key file.
    fn verify_keys(&self) -> io::Result<()> {
        let keys = self.raw.list(FileType::Key)?;
        if keys.is_empty() {
            return Err(damaged("its key file is missing"));
        }

        for id in &keys {
            if !has_id(&self.raw.read(FileType::Key, id)?, id) {
                return Err(wrong_content(FileType::Key, id));
            }
        }
        Ok(())
    }

    fn verify_structure(&self) -> io::Result<()> {
        let results = self.run(self.inner.check(CheckOptions::default()))?;

        // A check reports a failed read as damage.
        if let Some(failure) = self.backend.take_failure() {
            return Err(failure);
        }

        let Err(summary) = results.is_ok() else { return Ok(()) };
        match results.0.iter().find(|(level, _)| format!("{level:?}") == "Error") {
            Some((_, first_error)) => Err(damaged(first_error)),
            None => Err(damaged(summary.display_log())),
        }
    }

    /// rustic's check would skip duplicate and unused packs, although a later backup or prune may rely on them.
    fn verify_packs(&self, coverage: &Coverage) -> io::Result<()> {
        let mut packs = Vec::from_iter(self.indexed_packs()?);
        packs.retain(|id| coverage.includes(id));
        packs.shuffle(&mut rand::rng());

        let mut bytes_read = 0;
        for id in &packs {
            let content = self.raw.read(FileType::Pack, id)?;
            if self.raw.check_pack(id, &content).is_none() {
                return Err(wrong_content(FileType::Pack, id));
            }

            bytes_read += content.len();
            if *coverage == Coverage::Sample && bytes_read >= SAMPLE_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Returns the packs with indexed blobs. No backup can use any other pack, and a prune removes it.
    fn indexed_packs(&self) -> io::Result<BTreeSet<Id>> {
        let mut ids = BTreeSet::new();
        for file in self.run(self.inner.stream_files::<IndexFile>())? {
            let (_, index) = self.run(file)?;
            let packs = index.packs.iter().chain(&index.packs_to_delete);
            ids.extend(packs.filter(|pack| !pack.blobs.is_empty()).map(|pack| *pack.id));
        }

        Ok(ids)
    }
}

fn wrong_content(kind: FileType, id: &Id) -> io::Error {
    damaged(format_args!("{} has the wrong content", path(kind, id)))
}
