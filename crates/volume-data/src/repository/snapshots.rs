//! Describes and finds the snapshots of a repository.

use std::io;

use rayon::iter::{IntoParallelRefIterator, ParallelIterator};
use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};

use super::Repository;
use super::backend::damaged;

/// The prefix of the tag that exempts a snapshot from retention.
const PIN_TAG: &str = "pin=";

/// Describes a new backup.
#[derive(Clone, Debug, Default)]
pub struct Label {
    /// The time in Unix seconds. It is stored as given, even if an earlier backup has a later time.
    pub time: i64,
    /// The node that has the data.
    pub host: String,
    /// restic's tags.
    pub tags: Vec<String>,
    /// Exempts the backup from retention under this name.
    pub pin: Option<String>,
    /// The ID of the snapshot whose unchanged files need not be read again. If it is `None` or cannot be found, the
    /// snapshot with the latest time is used.
    pub parent: Option<String>,
}

impl Label {
    pub(super) fn template(&self) -> io::Result<SnapshotFile> {
        let time = Timestamp::from_second(self.time).map_err(io::Error::other)?.to_zoned(TimeZone::UTC);
        let mut file = SnapshotFile { time, hostname: self.host.clone(), ..SnapshotFile::default() };

        for tag in &self.tags {
            file.tags.add(tag.clone());
        }
        if let Some(pin) = &self.pin {
            file.tags.add(format!("{PIN_TAG}{pin}"));
        }

        Ok(file)
    }
}

/// A backup in a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// restic's snapshot ID.
    pub id: String,
    /// When it was taken, in Unix seconds.
    pub time: i64,
    /// The total size of its files.
    pub bytes: u64,
    /// The name under which it is exempt from retention, if any.
    pub pin: Option<String>,
    /// The tags of its [`Label`], sorted.
    pub tags: Vec<String>,
}

impl Snapshot {
    pub(super) fn of(file: &SnapshotFile) -> Self {
        Self {
            id: file.id.to_hex().to_string(),
            time: file.time.timestamp().as_second(),
            bytes: file.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed),
            pin: file.tags.iter().find_map(|tag| tag.strip_prefix(PIN_TAG)).map(str::to_owned),
            tags: file.tags.iter().filter(|tag| !tag.starts_with(PIN_TAG)).cloned().collect(),
        }
    }
}

#[derive(Default)]
pub(super) struct SnapshotFiles {
    /// Sorted by time.
    pub(super) intact: Vec<SnapshotFile>,
    damaged: Vec<SnapshotId>,
}

impl SnapshotFiles {
    pub(super) fn ensure_intact(&self) -> io::Result<()> {
        let Some(id) = self.damaged.first() else { return Ok(()) };
        Err(damaged(format_args!("snapshots/{} cannot be decoded", id.to_hex().as_str())))
    }
}

impl Repository {
    /// Returns the backups, sorted by time. A damaged snapshot file is left out, and [`Repository::verify`] reports it.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub fn snapshots(&self) -> io::Result<Vec<Snapshot>> {
        Ok(self.snapshot_files("")?.intact.iter().map(Snapshot::of).collect())
    }

    /// Checks that [`Repository::snapshots`] leaves nothing out.
    ///
    /// # Errors
    /// Fails if a snapshot file is damaged, or if the store is unavailable.
    pub fn check_snapshot_files(&self) -> io::Result<()> {
        self.snapshot_files("")?.ensure_intact()
    }

    /// Returns the latest intact snapshot whose ID starts with `prefix`.
    pub(super) fn find_snapshot(&self, prefix: &str) -> io::Result<SnapshotFile> {
        let mut files = self.snapshot_files(prefix)?;
        if let Some(file) = files.intact.pop() {
            return Ok(file);
        }

        files.ensure_intact()?;
        Err(io::Error::other(format!("the repository has no backup {prefix}").trim_end().to_owned()))
    }

    pub(super) fn find_parent(&self, label: &Label) -> io::Result<Option<SnapshotFile>> {
        if let Some(id) = &label.parent
            && let Some(file) = self.snapshot_files(id)?.intact.pop()
        {
            return Ok(Some(file));
        }

        Ok(self.snapshot_files("")?.intact.pop())
    }

    /// Reads the snapshots whose IDs start with `prefix`.
    pub(super) fn snapshot_files(&self, prefix: &str) -> io::Result<SnapshotFiles> {
        let ids = self.run(self.inner.list::<SnapshotId>())?;
        let ids: Vec<_> = ids.filter(|id| id.to_hex().starts_with(prefix)).collect();
        let read = |id| if self.backend.has_failed() { None } else { self.inner.get_file::<SnapshotFile>(id).ok() };
        let decoded: Vec<_> = ids.par_iter().map(read).collect();

        // A file counts as damaged only if the store delivered it.
        if let Some(failure) = self.backend.take_failure() {
            return Err(failure);
        }

        let mut files = SnapshotFiles::default();
        for (id, file) in ids.into_iter().zip(decoded) {
            match file {
                Some(file) => files.intact.push(SnapshotFile { id, ..file }),
                None => files.damaged.push(id),
            }
        }

        // A label has whole seconds, so two backups can have the same time.
        let started = |file: &SnapshotFile| file.summary.as_ref().map(|summary| summary.backup_start.timestamp());
        files.intact.sort_by_key(|file| (file.time.timestamp(), started(file)));
        Ok(files)
    }
}
