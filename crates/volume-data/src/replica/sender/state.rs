//! The sender's record of what one replica holds: an index of the files of a capture, and their hash tables.
//!
//! The state is a cache. It is never synced, and it is used only if its checksums and the replica's capture ID match.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::tables::{Checkpoint, Table, Tables};
use crate::entry::{FileId, read_frame, write_frame};
use crate::replica::hashing::Digest;
use crate::replica::protocol::{CaptureId, Slot};
use crate::volume_dir::remove;

const TABLES: &str = "tables";

/// The tables are compacted when they have this many times the rows that are in use.
const GROWTH_MAX: u64 = 4;

/// The receiver's copy of a regular file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RemoteFile {
    pub(super) slot: Slot,
    pub(super) table: Table,
    pub(super) size: u64,
    /// The original's metadata when it was compared.
    pub(super) metadata: Digest,
    /// Whether any later write to the original changes that metadata.
    pub(super) is_settled: bool,
    /// The latest pass of this round that found the copy current, from 1.
    #[serde(skip)]
    pub(super) pass: u32,
}

/// The start of an index. An idle round reads nothing else.
#[derive(Serialize, Deserialize)]
struct Header {
    capture: CaptureId,
    root: FileId,
    seed: u64,
    tree: Digest,
    is_settled: bool,
    previous_bytes: u64,
    tables: Checkpoint,
    files: usize,
}

impl Header {
    fn read(index: &mut impl Read, capture: CaptureId) -> io::Result<Self> {
        let (header, checksum): (Self, Digest) = read_frame(index)?;
        if Digest::of(&header)? == checksum && header.capture == capture { Ok(header) } else { Err(mismatch()) }
    }
}

pub(super) struct State {
    dir: PathBuf,
    /// If the volume has a new device or inode number, the IDs of its files are no longer valid either.
    root: FileId,
    pub(super) seed: u64,
    /// The digest of all entries.
    pub(super) tree: Digest,
    /// The bytes of content that the latest complete round sent.
    pub(super) previous_bytes: u64,
    pub(super) files: BTreeMap<FileId, RemoteFile>,
    pub(super) tables: Tables,
}

impl State {
    /// Replaces any stored state with that of an empty replica.
    pub(super) fn reset(dir: &Path, root: FileId) -> io::Result<Self> {
        remove_except(dir, &[])?;

        Ok(Self {
            dir: dir.to_owned(),
            root,
            seed: rand::random(),
            tree: Digest::default(),
            previous_bytes: u64::MAX,
            files: BTreeMap::new(),
            tables: create_tables(dir)?,
        })
    }

    /// Loads the state of one capture, and removes that of all others.
    pub(super) fn load(dir: &Path, root: FileId, capture: CaptureId) -> io::Result<Self> {
        let mut index = BufReader::new(File::open(index_path(dir, capture))?);
        let header = Header::read(&mut index, capture)?;

        let mut checksum = Digest::of(&header)?;
        let mut files = BTreeMap::new();
        for _ in 0..header.files {
            let (id, file): (FileId, RemoteFile) = read_frame(&mut index)?;
            checksum.push(&(id, &file))?;
            files.insert(id, file);
        }
        if header.root != root || checksum != read_frame(&mut index)? {
            return Err(mismatch());
        }

        remove_except(dir, &[index_path(dir, capture), dir.join(TABLES)])?;
        let tables = Tables::open(File::options().read(true).write(true).open(dir.join(TABLES))?, header.tables)?;
        let Header { seed, tree, previous_bytes, .. } = header;
        let mut state = Self { dir: dir.to_owned(), root, seed, tree, previous_bytes, files, tables };

        let used_rows: u64 = state.files.values().map(|file| file.table.rows()).sum();
        if state.tables.rows > used_rows * GROWTH_MAX {
            state.compact()?;
            state.save(capture)?;
        }
        Ok(state)
    }

    pub(super) fn save(&mut self, capture: CaptureId) -> io::Result<()> {
        let header = Header {
            capture,
            root: self.root,
            seed: self.seed,
            tree: self.tree,
            is_settled: self.files.values().all(|file| file.is_settled),
            previous_bytes: self.previous_bytes,
            tables: self.tables.checkpoint()?,
            files: self.files.len(),
        };

        let mut index = BufWriter::new(File::create(index_path(&self.dir, capture))?);
        let mut checksum = Digest::of(&header)?;
        write_frame(&mut index, &(header, checksum))?;
        for row in &self.files {
            checksum.push(&row)?;
            write_frame(&mut index, &row)?;
        }

        write_frame(&mut index, &checksum)?;
        index.flush()
    }

    /// Rewrites the hash tables without the rows that no file uses any more.
    fn compact(&mut self) -> io::Result<()> {
        let mut old = std::mem::replace(&mut self.tables, create_tables(&self.dir)?);

        for file in self.files.values_mut() {
            let mut rows = old.read(std::mem::take(&mut file.table))?;
            while let Some(row) = rows.next_before(u64::MAX)? {
                self.tables.push(&mut file.table, row.block)?;
            }
        }
        Ok(())
    }
}

/// Returns the digest of a capture's entries, if every later change to the volume changes that digest.
pub(super) fn settled_tree(dir: &Path, capture: CaptureId) -> Option<Digest> {
    let mut index = File::open(index_path(dir, capture)).ok()?;
    let header = Header::read(&mut index, capture).ok()?;
    header.is_settled.then_some(header.tree)
}

/// The name has the version of the index, so that no release reads that of another.
fn index_path(dir: &Path, capture: CaptureId) -> PathBuf {
    dir.join(format!("index-v2-{:032x}", capture.instant))
}

fn create_tables(dir: &Path) -> io::Result<Tables> {
    remove(&dir.join(TABLES))?;
    Tables::open(File::create_new(dir.join(TABLES))?, Checkpoint::default())
}

fn remove_except(dir: &Path, retained: &[PathBuf]) -> io::Result<()> {
    for child in fs::read_dir(dir)? {
        let path = child?.path();
        if !retained.contains(&path) {
            remove(&path)?;
        }
    }
    Ok(())
}

fn mismatch() -> io::Error {
    io::Error::other("the index is damaged or describes another directory")
}
