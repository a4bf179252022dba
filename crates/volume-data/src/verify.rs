//! Compares a tree with its copy on another machine, by reading both back (ADR 151).
//!
//! The copy's side sends a digest of each entry. Each side caches its files' checksums, so a later comparison reads only
//! the files that have changed. Both sides must run the same release.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256, digest};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::entry::{Entry, Kind, as_path, read_frame, write_frame};
use crate::job::Job;
use crate::manifest::ManifestWriter;
use crate::scan::{open_file, scan, settle_tree};

/// Each block of this many bytes gets a CRC-32C. That finds accidental damage as fast as a disk reads, which SHA-256
/// does not on small machines.
const BLOCK_BYTES: u64 = 256 << 10;

/// One side of a comparison.
#[derive(Clone, Copy, Debug)]
pub struct Tree<'a> {
    /// The tree, which is only read.
    pub root: &'a Path,
    /// A directory for this tree's cache.
    pub work: &'a Path,
}

#[derive(Serialize, Deserialize)]
struct EntryDigest {
    path: Vec<u8>,
    digest: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct CachedChecksum {
    entry: Entry,
    checksum: Vec<u8>,
}

/// Sends the digests of a copy to [`compare`].
///
/// # Errors
/// Fails if the tree cannot be read or the stream breaks.
pub fn describe(tree: Tree<'_>, to: impl Write) -> io::Result<()> {
    let mut to = BufWriter::new(to);
    walk(tree, &mut |entry, digest| {
        write_frame(&mut to, &Some(EntryDigest { path: entry.path.clone(), digest: digest()? }))
    })?;

    write_frame(&mut to, &None::<EntryDigest>)?;
    to.flush()
}

/// Compares a tree with the copy that [`describe`] reads, and returns a path that differs.
///
/// The equal entries are written to `manifest`, so the next [`crate::transfer::Pass`] sends only the others.
///
/// # Errors
/// Fails if the tree cannot be read, or the stream is invalid or incomplete.
pub fn compare(tree: Tree<'_>, from: impl Read, manifest: &Path) -> io::Result<Option<PathBuf>> {
    let mut from = BufReader::new(from);
    let mut next: Option<EntryDigest> = read_frame(&mut from)?;
    let mut equal = ManifestWriter::new(File::create(manifest)?);
    let mut difference = None;

    walk(tree, &mut |entry, digest| {
        while let Some(extra) = next.take_if(|copy| as_path(&copy.path) < entry.path()) {
            difference = Some(extra.path);
            next = read_frame(&mut from)?;
        }

        if let Some(copy) = next.take_if(|copy| copy.path == entry.path) {
            // Reading this file before waiting for the next digest lets both sides work at once.
            let is_equal = copy.digest == digest()?;
            next = read_frame(&mut from)?;
            if is_equal {
                return equal.push(entry);
            }
        }

        difference = Some(entry.path.clone());
        Ok(())
    })?;

    while let Some(extra) = next {
        difference = Some(extra.path);
        next = read_frame(&mut from)?;
    }

    equal.finish()?;
    Ok(difference.map(|path| Path::new("/").join(as_path(&path))))
}

/// Receives an entry, and a function that computes its digest.
type Visit<'a> = dyn FnMut(&Entry, &mut dyn FnMut() -> io::Result<Vec<u8>>) -> io::Result<()> + 'a;

/// Visits a tree in the order of a scan, and replaces its cache of checksums. A file is read only if `visit` requests
/// its digest and the cache has no current checksum.
fn walk(tree: Tree<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
    let root = File::open(tree.root)?;
    let settled = settle_tree(&root, tree.work)?;

    // A missing or damaged cache only causes more files to be read.
    let cache_path = tree.work.join("checksums");
    let mut cache = File::open(&cache_path).ok().map(BufReader::new);
    let mut cached = std::iter::from_fn(|| read_frame::<CachedChecksum>(cache.as_mut()?).ok()).fuse().peekable();
    let mut next_cache = BufWriter::new(NamedTempFile::new_in(tree.work)?);
    let mut first_links = HashMap::new();

    scan(&root, settled, &Job::default(), &mut |entry, directory, _| {
        while cached.next_if(|old| old.entry.path() < entry.path()).is_some() {}

        let first_link = match entry.link_group() {
            Some(group) => first_links.entry(group).or_insert_with(|| entry.path.clone()),
            None => &entry.path,
        };

        visit(entry, &mut || {
            if entry.kind != Kind::File || *first_link != entry.path {
                return entry_digest(entry, first_link, &[]);
            }

            let file = match cached.next_if(|old| old.entry == *entry && !entry.is_recent) {
                Some(unchanged) => unchanged,
                None => CachedChecksum { entry: entry.clone(), checksum: checksum(entry, directory)? },
            };
            write_frame(&mut next_cache, &file)?;
            entry_digest(entry, first_link, &file.checksum)
        })
    })?;

    next_cache.into_inner()?.persist(cache_path)?;
    Ok(())
}

/// Covers what a transfer preserves. Times count in seconds, because file systems differ in their precision.
fn entry_digest(entry: &Entry, first_link: &[u8], checksum: &[u8]) -> io::Result<Vec<u8>> {
    let mode = (!matches!(entry.kind, Kind::Symlink(_))).then_some(entry.mode);
    let attributes = matches!(entry.kind, Kind::File | Kind::Directory).then_some(&entry.attributes);
    let modified = entry.stamp.modified.seconds;

    let mut bytes = Vec::new();
    write_frame(&mut bytes, &(&entry.kind, mode, entry.uid, entry.gid, modified, attributes, first_link, checksum))?;
    Ok(digest(&SHA256, &bytes).as_ref().to_vec())
}

/// Returns the checksum of a file's content, which is empty if the file is gone.
fn checksum(entry: &Entry, directory: &File) -> io::Result<Vec<u8>> {
    let name = Path::new(entry.path().file_name().unwrap_or_default());
    let Some(file) = open_file(directory, name)? else { return Ok(Vec::new()) };

    let mut checksum = Context::new(&SHA256);
    let mut block = Vec::with_capacity(BLOCK_BYTES.min(entry.stamp.size) as usize);
    for _ in 0..entry.stamp.size.div_ceil(BLOCK_BYTES) {
        block.clear();
        let length = (&file).take(BLOCK_BYTES).read_to_end(&mut block)? as u64;
        checksum.update(&length.to_le_bytes());
        checksum.update(&crc32c::crc32c(&block).to_le_bytes());
    }

    Ok(checksum.finish().as_ref().to_vec())
}

#[cfg(test)]
mod tests;
