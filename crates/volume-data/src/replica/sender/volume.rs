//! Makes passes over one volume: lists its entries, and sends the changes of its files.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::{NamedTempFile, TempPath};
use tracing::info;

use super::diff::{ChangeWriter, diff};
use super::link::Link;
use super::spool::Spool;
use super::state::{self, RemoteFile, State};
use super::tables::Table;
use crate::context;
use crate::entry::{Entry, FileId, Kind, Stamp, Time, as_path};
use crate::instant::{CaptureError, ClockReading, Limits, Staging};
use crate::job::Job;
use crate::manifest::{self, ManifestWriter};
use crate::replica::Original;
use crate::replica::hashing::{Blocks, Digest};
use crate::replica::protocol::{CaptureId, Change, Reply, Request, Slot, unexpected};
use crate::scan::{open_file, scan, settle};

/// A busy file that has grown by this much is sent ahead of the pause.
const BULK_GROWTH_BYTES: u64 = 64 << 20;

/// The conditions of a pass.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    /// The writers run. A busy file is one that the pause must read in any case.
    Ahead { skips_busy_files: bool },
    /// The writers wait, so nothing is sent until [`Volume::send_deferred`].
    Paused(Limits),
    /// There are no writers.
    Stopped,
}

/// The result of a pass.
pub(super) struct Listing {
    manifest: File,
    digest: Digest,
    /// Whether nothing changed from the settling of the volume until this pass.
    pub(super) is_quiet: bool,
    /// The time spent on busy files, which predicts the length of a pause.
    pub(super) busy_time: Duration,
}

/// A file as it was during the pause.
struct Reflink {
    entry: Entry,
    path: TempPath,
}

pub(super) struct Volume<'a> {
    root: File,
    /// The position in the group.
    position: usize,
    job: &'a Job,
    pub(super) state: State,
    pub(super) sent_bytes: u64,
    has_sent_changes: bool,
    /// The number of the latest pass.
    pass: u32,
    /// Files that changed at or after this time are busy.
    settled: Time,
    clock: ClockReading,
    has_reflinks: bool,
    reflinks: HashMap<FileId, Reflink>,
    spool: Option<Spool>,
    pub(super) staging: Staging,
}

impl<'a> Volume<'a> {
    /// Finds out what the replica holds, from the stored state of its `capture` or else from the receiver.
    pub(super) fn open(
        original: Original<'_>,
        position: usize,
        capture: Option<CaptureId>,
        link: &mut Link<'_>,
        job: &'a Job,
    ) -> io::Result<Self> {
        let root = open_root(original)?;
        let root_id = Stamp::of(&root.metadata()?).file_id();

        let loaded = capture.map(|id| State::load(original.state, root_id, id));
        if let Some(Err(error)) = &loaded {
            info!(%error, volume = %original.root.display(), "no usable replication state; comparing all files");
        }
        let state = match loaded {
            Some(Ok(state)) => state,
            _ => read_inventory(State::reset(original.state, root_id)?, &root, position, link)?,
        };

        let staging = Staging::create(&original.state.join("staging"), job)?;
        Ok(Self {
            root,
            position,
            job,
            state,
            sent_bytes: 0,
            has_sent_changes: false,
            pass: 0,
            settled: Time::default(),
            clock: ClockReading::take(&staging.path)?,
            has_reflinks: staging.has_reflinks()?,
            reflinks: HashMap::new(),
            spool: None,
            staging,
        })
    }

    pub(super) fn settle(&mut self) -> io::Result<()> {
        self.clock = ClockReading::take(&self.staging.path)?;
        self.settled = settle(&self.staging.path)?;
        Ok(())
    }

    /// Scans the volume once, and updates the copies of its changed files as far as `mode` allows.
    pub(super) fn pass(&mut self, mode: Mode, link: &mut Link<'_>) -> io::Result<Listing> {
        let mut manifest = ManifestWriter::new(tempfile::tempfile_in(&self.staging.path)?);
        let mut digest = Digest::default();
        let mut is_exact = true;
        let mut busy_time = Duration::ZERO;
        self.pass += 1;

        let is_quiet = scan(&self.root.try_clone()?, self.settled, self.job, &mut |entry, dir, _| {
            if let Mode::Paused(limits) = mode {
                limits.check_deadline()?;
            }

            let started = Instant::now();
            let waited_before = link.waited();
            if entry.kind == Kind::File {
                is_exact &= self.copy(entry, dir, mode, link)?;
            }
            if entry.is_recent {
                busy_time += started.elapsed().saturating_sub(link.waited() - waited_before);
            }

            if !is_exact && !matches!(mode, Mode::Ahead { .. }) {
                return Err(CaptureError::OutsideWriter(entry.path().into()).into());
            }
            push_entry(&mut digest, entry)?;
            manifest.push(entry)
        })?;

        self.clock.check(&self.staging.path)?;

        // A directory that was deleted while it was open reads as empty, which must not reach the replica.
        if self.root.metadata()?.nlink() == 0 {
            return Err(io::Error::other("the volume's directory was deleted"));
        }
        Ok(Listing { manifest: manifest.finish()?, digest, is_quiet: is_quiet && is_exact, busy_time })
    }

    /// Updates the copy of a regular file, and returns whether it matches the entry.
    fn copy(&mut self, entry: &Entry, dir: &File, mode: Mode, link: &mut Link<'_>) -> io::Result<bool> {
        if self.keep_if_current(entry)? {
            return Ok(true);
        }
        if self.is_left_for_pause(entry, mode) {
            return Ok(false);
        }

        let name = Path::new(entry.path().file_name().unwrap_or_default());
        let Some(file) = open_file(dir, name)? else { return Ok(false) };
        match mode {
            Mode::Paused(limits) => self.defer(entry, &file, limits)?,
            _ => self.send_file(entry, &file, link)?,
        }

        let is_exact = Stamp::of(&file.metadata()?) == entry.stamp;
        if !is_exact {
            let id = entry.stamp.file_id();
            self.reflinks.remove(&id);
            self.state.files.entry(id).and_modify(|remote| remote.is_settled = false);
        }
        Ok(is_exact)
    }

    /// Returns whether the file is unchanged, or this pass has already copied it under another name.
    fn keep_if_current(&mut self, entry: &Entry) -> io::Result<bool> {
        let id = entry.stamp.file_id();
        if self.reflinks.get(&id).is_some_and(|reflink| reflink.entry.stamp == entry.stamp) {
            return Ok(true);
        }

        let Some(remote) = self.state.files.get_mut(&id) else { return Ok(false) };
        let is_current = (remote.is_settled || remote.pass == self.pass) && remote.metadata == metadata_digest(entry)?;
        if is_current {
            remote.pass = self.pass;
        }
        Ok(is_current)
    }

    /// Returns whether a pass ahead of the pause should skip this file, because the pause must read it in any case.
    fn is_left_for_pause(&self, entry: &Entry, mode: Mode) -> bool {
        let Mode::Ahead { skips_busy_files } = mode else { return false };
        if !entry.is_recent {
            return false;
        }

        // Once the file is flushed, cloning takes no longer if more has changed.
        if self.has_reflinks {
            return true;
        }

        let Some(remote) = self.state.files.get(&entry.stamp.file_id()) else { return false };
        skips_busy_files && entry.stamp.size < remote.size + BULK_GROWTH_BYTES
    }

    /// Clones a file, or else spools its changes.
    fn defer(&mut self, entry: &Entry, file: &File, limits: Limits) -> io::Result<()> {
        if self.has_reflinks {
            let (clone, path) = NamedTempFile::new_in(&self.staging.path)?.into_parts();
            // Cloning can fail for a single file, such as one without copy-on-write on btrfs.
            if rustix::fs::ioctl_ficlone(&clone, file).is_ok() {
                self.reflinks.insert(entry.stamp.file_id(), Reflink { entry: entry.clone(), path });
                return Ok(());
            }
        }

        let mut spool = match self.spool.take() {
            Some(spool) => spool,
            None => Spool::create(&self.staging.path, limits)?,
        };
        let result = self.write_changes(entry, file, &mut spool, limits).map(|()| spool.complete_file());
        self.spool = Some(spool);
        result
    }

    /// Sends what the latest pause has spooled or cloned.
    pub(super) fn send_deferred(&mut self, link: &mut Link<'_>) -> io::Result<()> {
        if let Some(spool) = self.spool.take() {
            spool.send(link.output())?;
        }

        for reflink in std::mem::take(&mut self.reflinks).into_values() {
            self.send_file(&reflink.entry, &File::open(&reflink.path)?, link)?;
        }
        Ok(())
    }

    fn send_file(&mut self, entry: &Entry, file: &File, link: &mut Link<'_>) -> io::Result<()> {
        // No table describes a partly sent file, so the error must not be of a kind that lets the round continue.
        self.write_changes(entry, file, link.output(), Limits::default()).map_err(io::Error::other)
    }

    /// Writes the changes of a file. The state is updated only if all of them were written.
    fn write_changes(&mut self, entry: &Entry, file: &File, to: &mut dyn Write, limits: Limits) -> io::Result<()> {
        let size = entry.stamp.size;
        let metadata = metadata_digest(entry)?;
        let old = self.state.files.get(&entry.stamp.file_id());
        let slot = old.map_or_else(|| Slot(rand::random()), |old| old.slot);

        let header = Some(Change::Open { slot, size, path: entry.path.clone() });
        let mut changes = ChangeWriter { to, volume: self.position, header, content_bytes: 0 };
        if old.is_none_or(|old| old.metadata != metadata) {
            changes.write_header()?;
        }

        let blocks = Blocks { file, size, seed: self.state.seed };
        let old_table = old.map(|old| old.table.clone()).unwrap_or_default();
        let check = || self.job.check().and(limits.check_deadline());
        let table = diff(blocks, old_table, &mut self.state.tables, &mut changes, &check)
            .map_err(|error| context(error, format_args!("copying {:?}", entry.path())))?;

        self.sent_bytes += changes.content_bytes;
        self.has_sent_changes |= changes.header.is_none();
        let remote = RemoteFile { slot, table, size, metadata, is_settled: !entry.is_recent, pass: self.pass };
        self.state.files.insert(entry.stamp.file_id(), remote);
        Ok(())
    }

    /// Sends the entries of the last pass if the volume has changed, and returns whether it has.
    pub(super) fn send_listing(&mut self, listing: Listing, link: &mut Link<'_>) -> io::Result<bool> {
        self.state.previous_bytes = self.sent_bytes;
        if !self.has_sent_changes && listing.digest == self.state.tree {
            return Ok(false);
        }

        self.state.tree = listing.digest;
        self.state.files.retain(|_, remote| remote.pass == self.pass);
        for entry in manifest::read(listing.manifest) {
            let entry = entry?;
            let slot = self.state.files.get(&entry.stamp.file_id()).map(|remote| remote.slot);
            link.send(&Request::Change { volume: self.position, change: Change::Entry { entry, slot } })?;
        }
        Ok(true)
    }
}

/// Returns whether the metadata alone proves that a volume is unchanged since a capture. It writes nothing.
pub(super) fn is_idle(original: Original<'_>, capture: CaptureId, job: &Job) -> io::Result<bool> {
    let Some(captured) = state::settled_tree(original.state, capture) else { return Ok(false) };

    let mut digest = Digest::default();
    let is_quiet = scan(&open_root(original)?, Time::NEVER, job, &mut |entry, _, _| push_entry(&mut digest, entry))?;
    Ok(is_quiet && digest == captured)
}

/// Fills an empty state with the receiver's hashes. Each of its files becomes the copy of the file at the same path.
fn read_inventory(mut state: State, root: &File, volume: usize, link: &mut Link<'_>) -> io::Result<State> {
    link.send(&Request::Inventory { volume, seed: state.seed })?;

    let mut table = Table::default();
    let mut unused = Vec::new();
    loop {
        match link.reply()? {
            Reply::Hashes(blocks) => blocks.into_iter().try_for_each(|block| state.tables.push(&mut table, block))?,
            Reply::File { slot, path } => {
                let table = std::mem::take(&mut table);
                let remote =
                    RemoteFile { slot, table, size: 0, metadata: Digest::default(), is_settled: false, pass: 0 };
                match file_id(root, &path) {
                    Some(id) => unused.extend(state.files.insert(id, remote).map(|older| older.slot)),
                    None => unused.push(slot),
                }
            }
            Reply::Done => break,
            _ => return Err(unexpected()),
        }
    }

    // The receiver reads no requests while it sends the inventory.
    for slot in unused {
        link.send(&Request::Change { volume, change: Change::Forget(slot) })?;
    }
    Ok(state)
}

fn file_id(root: &File, path: &[u8]) -> Option<FileId> {
    let file = open_file(root, as_path(path)).ok()??;
    Some(Stamp::of(&file.metadata().ok()?).file_id())
}

fn open_root(original: Original<'_>) -> io::Result<File> {
    File::open(original.root).map_err(|error| context(error, original.root.display()))
}

fn push_entry(tree: &mut Digest, entry: &Entry) -> io::Result<()> {
    tree.push(&(&entry.path, metadata_digest(entry)?))
}

/// Hashes what the hard links of a file have in common.
fn metadata_digest(entry: &Entry) -> io::Result<Digest> {
    Digest::of(&(&entry.kind, entry.mode, entry.uid, entry.gid, entry.stamp.comparable(&entry.path), &entry.attributes))
}
