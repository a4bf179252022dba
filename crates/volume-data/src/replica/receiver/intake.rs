//! Checks and stores the changes of one volume, without touching its tree.
//!
//! A committed journal cannot be undone, so whatever would keep it from being applied must be rejected here.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;

use super::ReplicaError;
use super::directory::{Directory, push_shape};
use super::journal::{Changes, Step, is_unmodified};
use super::pool::{remove_if_unused, write_content};
use super::validation::{TreeValidator, try_attributes};
use crate::entry::{Entry, Kind, write_frame};
use crate::instant::next_data;
use crate::replica::hashing::Digest;
use crate::replica::protocol::{BUFFER_BYTES, CaptureId, Change, Content, RUN_BYTES_MAX, Slot, unexpected};
use crate::scan::{link_count, proc_path};
use crate::space;
use crate::volume_dir::sync;

/// A round that changes more entries than this syncs the whole file system instead of each file.
const SYNCED_FILES_MAX: usize = 32;

pub(super) struct Intake<'a> {
    dir: &'a Directory,
    /// The digest of the tree when the round began.
    digest: Digest,
    /// It is created with the first change.
    journal: Option<BufWriter<File>>,
    current: Option<OpenFile>,
    /// The new size of each changed file.
    sizes: HashMap<Slot, u64>,
    /// About how much disk space the tree gains when the journal is applied.
    growth_bytes: u64,
    validator: TreeValidator,
    /// The shape of the new tree so far.
    shape: Digest,
    /// The entries of changed files, which may be hard links.
    changed_entries: usize,
}

struct OpenFile {
    file: File,
    size: u64,
    is_in_tree: bool,
}

impl<'a> Intake<'a> {
    pub(super) fn new(dir: &'a Directory) -> io::Result<Self> {
        Ok(Self {
            dir,
            digest: dir.digest()?,
            journal: None,
            current: None,
            sizes: HashMap::new(),
            growth_bytes: 0,
            validator: TreeValidator::default(),
            shape: Digest::default(),
            changed_entries: 0,
        })
    }

    /// Returns the capture that the tree holds, if it is intact.
    pub(super) fn base(&self) -> Option<CaptureId> {
        self.dir.capture(self.digest).ok().map(|capture| capture.id)
    }

    pub(super) fn is_unchanged(&self) -> bool {
        self.journal.is_none() && self.base().is_some()
    }

    /// Checks one change, and journals it if it affects the tree.
    pub(super) fn push(&mut self, change: Change) -> io::Result<()> {
        let step = match change {
            Change::Entry { entry, slot } => Some(self.entry(entry, slot)?),
            // All content precedes the first entry.
            _ if self.validator.has_root() => return Err(unexpected()),
            Change::Open { slot, size, path } => self.open(slot, size, &path)?,
            Change::Write { offset, content } => self.write(offset, content)?,
            Change::Forget(slot) if self.sizes.is_empty() => return remove_if_unused(&self.dir.pool.path(slot)),
            Change::Forget(_) => return Err(unexpected()),
        };

        // The journal also exists without steps, because it marks the pool as having leftovers.
        let journal = self.journal()?;
        space::ensure(journal.get_ref(), RUN_BYTES_MAX as u64)?;
        step.map_or(Ok(()), |step| write_frame(journal, &step))
    }

    /// Makes the journal and the new files durable, and returns what the journal changes.
    pub(super) fn finish(mut self) -> io::Result<Changes> {
        if !self.validator.has_root() {
            return Err(unexpected());
        }

        let is_small = self.base().is_some() && self.changed_entries <= SYNCED_FILES_MAX;
        let changes = if is_small && self.dir.shape()? == self.shape { Changes::Content } else { Changes::Any };

        let journal = self.journal()?;
        write_frame(journal, &Step::End)?;
        journal.flush()?;
        match changes {
            Changes::Any => rustix::fs::syncfs(journal.get_ref())?,
            Changes::Content => journal.get_ref().sync_all().and_then(|()| sync(&self.dir.state))?,
        }

        self.check_growth()?;
        if self.dir.digest()? != self.digest {
            return Err(ReplicaError::Modified(self.dir.tree.clone()).into());
        }
        Ok(changes)
    }

    fn journal(&mut self) -> io::Result<&mut BufWriter<File>> {
        let journal = match self.journal.take() {
            Some(journal) => journal,
            None => BufWriter::with_capacity(BUFFER_BYTES, File::create(self.dir.journal())?),
        };
        Ok(self.journal.insert(journal))
    }

    /// Makes a file the target of the following writes. Returns a step for the journal if the file is in the tree. Any
    /// other file is resized at once.
    fn open(&mut self, slot: Slot, size: u64, path: &[u8]) -> io::Result<Option<Step>> {
        let mut file = self.dir.pool.open_or_create(slot, path, &self.dir.tree)?;

        let is_in_tree = link_count(&proc_path(&file))? > 1;
        if is_in_tree {
            // This fails if the file system does not support the size.
            file.seek(SeekFrom::Start(size))?;
        } else {
            file.set_len(size)?;
        }

        self.sizes.insert(slot, size);
        self.current = Some(OpenFile { file, size, is_in_tree });
        Ok(is_in_tree.then_some(Step::Open { slot, size }))
    }

    /// Returns a step for the journal if the current file is in the tree. Any other file is written at once.
    fn write(&mut self, offset: u64, content: Content) -> io::Result<Option<Step>> {
        let current = self.current.as_ref().ok_or_else(unexpected)?;
        let end = offset.saturating_add(content.length() as u64);
        if !(1..=RUN_BYTES_MAX).contains(&content.length()) || end > current.size {
            return Err(unexpected());
        }

        if !current.is_in_tree {
            write_content(&current.file, offset, &content)?;
            return Ok(None);
        }

        let ends_in_hole = next_data(&current.file, end - 1) >= end;
        if ends_in_hole {
            self.growth_bytes += end - offset;
        }
        Ok(Some(Step::Write { offset, content }))
    }

    /// Checks an entry of the new tree against the content that was received, and returns its step for the journal.
    fn entry(&mut self, entry: Entry, slot: Option<Slot>) -> io::Result<Step> {
        self.validator.push(&entry)?;
        if entry.kind != Kind::File {
            try_attributes(&entry, &self.dir.state)?;
            push_shape(&mut self.shape, &entry, 0)?;
            return Ok(Step::Create(entry));
        }

        let slot = slot.ok_or_else(unexpected)?;
        let new_size = self.sizes.get(&slot);
        match new_size {
            Some(size) if *size == entry.stamp.size => try_attributes(&entry, &self.dir.state)?,
            Some(_) => return Err(unexpected()),
            None if is_unmodified(&self.dir.pool, slot, &entry)? => {}
            None => return Err(ReplicaError::Modified(self.dir.tree.clone()).into()),
        }

        push_shape(&mut self.shape, &entry, fs::metadata(self.dir.pool.path(slot))?.ino())?;
        self.changed_entries += usize::from(new_size.is_some());
        Ok(Step::File { entry, slot, has_changed: new_size.is_some() })
    }

    /// Checks that the disk and the replica's quota have space for applying the journal.
    fn check_growth(&self) -> io::Result<()> {
        space::ensure(File::open(&self.dir.state)?, self.growth_bytes)?;

        // A directory with a project quota reports the rest of its quota as its free space.
        let quota = rustix::fs::statvfs(&self.dir.tree)?;
        if quota.f_bavail.saturating_mul(quota.f_frsize) < self.growth_bytes {
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, "the changes exceed the replica's quota"));
        }
        Ok(())
    }
}
