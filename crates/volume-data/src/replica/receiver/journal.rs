//! The steps that lead a tree from one capture to the next.
//!
//! No step depends on what it replaces, so a journal can be applied again from its start after any interruption.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::pool::{Pool, write_content, write_name};
use super::{ReplicaError, crash_point};
use crate::entry::{Entry, read_frame};
use crate::replica::protocol::{BUFFER_BYTES, Content, Slot};
use crate::writer::{TreeWriter, set_metadata};

/// A frame of the journal. All content comes first, then all entries of the tree.
#[derive(Serialize, Deserialize)]
pub(super) enum Step {
    /// Resizes the file to which the next writes apply.
    Open {
        slot: Slot,
        size: u64,
    },
    Write {
        offset: u64,
        content: Content,
    },
    /// Any entry except a regular file.
    Create(Entry),
    File {
        entry: Entry,
        slot: Slot,
        has_changed: bool,
    },
    End,
}

/// What a journal changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Changes {
    Any,
    /// Only the content of a few files that are in the tree already, as most rounds of a database do. Syncing those
    /// files writes less than syncing the file system.
    Content,
}

/// Applies a complete journal, and syncs the result to disk.
pub(super) fn apply(journal: &Path, pool: &Pool, tree: &Path, changes: Changes) -> io::Result<()> {
    let mut journal = BufReader::with_capacity(BUFFER_BYTES, File::open(journal)?);
    let root = apply_content(&mut journal, pool)?;
    if changes == Changes::Content {
        return finish_files(&mut journal, pool, tree);
    }

    let pool_dir = File::open(&pool.dir)?;
    let mut names = pool.replace_names()?;
    let mut writer = TreeWriter::new(tree, root)?;
    loop {
        match next_step(&mut journal)? {
            Step::Create(entry) => writer.create(entry)?,
            Step::File { entry, slot, has_changed } => {
                if has_changed {
                    set_metadata(&pool.open(slot)?, &entry)?;
                }

                // The digest is taken afterwards, and must not cover up another process's write.
                if !is_unmodified(pool, slot, &entry)? {
                    return Err(ReplicaError::Modified(tree.to_owned()).into());
                }
                writer.link_to(&entry.path, &pool_dir, slot.name().as_ref())?;
                write_name(&mut names, slot, &entry.path)?;
            }
            Step::End => break,
            Step::Open { .. } | Step::Write { .. } => return Err(damaged()),
        }
    }

    names.flush()?;
    writer.finish()
}

/// Sets the mtime of each changed file and syncs it. All other entries are as the journal describes them.
fn finish_files(journal: &mut impl Read, pool: &Pool, tree: &Path) -> io::Result<()> {
    let mut changed = Vec::new();
    loop {
        match next_step(journal)? {
            Step::Create(_) => {}
            Step::File { entry, slot, has_changed } => {
                if has_changed {
                    let file = pool.open(slot)?;
                    set_metadata(&file, &entry)?;
                    changed.push(file);
                }
                if !is_unmodified(pool, slot, &entry)? {
                    return Err(ReplicaError::Modified(tree.to_owned()).into());
                }
            }
            // The first sync commits the metadata of all.
            Step::End => return changed.iter().try_for_each(File::sync_all),
            Step::Open { .. } | Step::Write { .. } => return Err(damaged()),
        }
    }
}

/// Applies the steps up to the root's entry, and returns that.
fn apply_content(journal: &mut impl Read, pool: &Pool) -> io::Result<Entry> {
    let mut file = None;
    loop {
        match next_step(journal)? {
            Step::Open { slot, size } => file.insert(pool.open(slot)?).set_len(size)?,
            Step::Write { offset, content } => write_content(file.as_ref().ok_or_else(damaged)?, offset, &content)?,
            Step::Create(root) => return Ok(root),
            Step::File { .. } | Step::End => return Err(damaged()),
        }
    }
}

/// Returns whether a file has the size and the mtime of its entry.
pub(super) fn is_unmodified(pool: &Pool, slot: Slot, entry: &Entry) -> io::Result<bool> {
    let metadata = fs::metadata(pool.path(slot))?;
    let modified = entry.stamp.modified;

    // Some file systems store only seconds, and only 32 bits of them.
    let has_nanos = metadata.mtime_nsec() == 0 || metadata.mtime_nsec() == i64::from(modified.nanos);
    let has_seconds = metadata.mtime() == modified.seconds || i32::try_from(modified.seconds).is_err();
    Ok(metadata.len() == entry.stamp.size && has_seconds && has_nanos)
}

fn next_step(journal: &mut impl Read) -> io::Result<Step> {
    crash_point();
    read_frame(journal)
}

fn damaged() -> io::Error {
    io::Error::other("the journal is damaged")
}
