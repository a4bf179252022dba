//! Adapts a [`Store`] to rustic.
//!
//! rustic saves a snapshot even if it had to skip files. New snapshots therefore stay in memory until the caller has
//! checked and published them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use super::read_ahead::ReadAhead;
use crate::job::Job;
use crate::store::{CONFIG, FILE_BYTES_MAX, Store};

/// A backup loads the index several times, and each earlier backup has added small files to it. Files of up to this
/// many bytes are cached, which saves most of the round trips.
const CACHED_INDEX_BYTES_MAX: usize = 16 << 10;

/// Maximum number of cached index files. It covers a week of hourly backups.
const CACHED_INDEXES_MAX: usize = 512;

pub(super) struct Backend {
    store: Arc<dyn Store>,
    pub(super) job: Job,
    /// The unpublished snapshots.
    drafts: Mutex<BTreeMap<Id, Bytes>>,
    /// The first failure of the store. rustic often hides it behind the error of a closed channel.
    failure: Mutex<Option<io::Error>>,
    read_ahead: Mutex<ReadAhead>,
    /// Index files as they were read from the store. A write never fills this cache.
    indexes: Mutex<BTreeMap<Id, Bytes>>,
}

impl Backend {
    pub(super) fn new(store: Arc<dyn Store>, job: Job) -> Self {
        Self {
            store,
            job,
            drafts: Mutex::default(),
            failure: Mutex::default(),
            read_ahead: Mutex::default(),
            indexes: Mutex::default(),
        }
    }

    /// Writes a draft snapshot to the store.
    pub(super) fn publish(&self, id: &Id) -> io::Result<()> {
        let content = self.drafts.lock().get(id).cloned().ok_or(io::ErrorKind::NotFound)?;
        self.job.check()?;
        self.store.write(&path(FileType::Snapshot, id), content)
    }

    /// Removes a snapshot that was just published, even if the job is cancelled.
    pub(super) fn withdraw(&self, id: &Id) -> io::Result<()> {
        self.store.remove(&path(FileType::Snapshot, id))
    }

    /// Discards the drafts and everything that is cached.
    pub(super) fn reset(&self) {
        self.drafts.lock().clear();
        self.indexes.lock().clear();
        *self.read_ahead.lock() = ReadAhead::default();
    }

    /// Returns whether the store has at least `size` bytes of a pack, by reading it.
    pub(super) fn has_pack(&self, id: &Id, size: u32) -> io::Result<bool> {
        self.job.check()?;
        match self.store.read(&path(FileType::Pack, id), None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            content => Ok(content?.len() >= size as usize),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.lock().is_some()
    }

    pub(super) fn take_failure(&self) -> Option<io::Error> {
        self.failure.lock().take()
    }

    /// Records a failure, unless there is an earlier one.
    pub(super) fn fail(&self, error: io::Error) -> Box<RusticError> {
        let converted = RusticError::new(ErrorKind::Backend, "{cause}").attach_context("cause", error.to_string());
        self.failure.lock().get_or_insert(error);
        converted
    }

    /// Replaces rustic's error with its cause. If the store worked, the repository's content must be at fault.
    pub(super) fn explain<T>(&self, result: RusticResult<T>) -> io::Result<T> {
        result.map_err(|error| self.take_failure().unwrap_or_else(|| damaged(error.display_log())))
    }

    /// Calls the store once the rate limit allows `bytes`, and records any failure.
    fn call<T>(&self, bytes: usize, call: impl FnOnce() -> io::Result<T>) -> RusticResult<T> {
        self.job.throttle(bytes).and_then(|()| call()).map_err(|error| self.fail(error))
    }

    fn read_index(&self, id: &Id) -> RusticResult<Bytes> {
        if let Some(content) = self.indexes.lock().get(id) {
            return Ok(content.clone());
        }

        let content = self.read(FileType::Index, id, None)?;
        let mut cache = self.indexes.lock();
        if content.len() <= CACHED_INDEX_BYTES_MAX && cache.len() < CACHED_INDEXES_MAX {
            // The content may be a slice of a much larger network buffer.
            cache.insert(*id, Bytes::copy_from_slice(&content));
        }

        Ok(content)
    }

    fn read(&self, kind: FileType, id: &Id, range: Option<std::ops::Range<u64>>) -> RusticResult<Bytes> {
        let path = path(kind, id);
        let missing = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => damaged(format_args!("{path} is missing")),
            _ => error,
        };
        let content = self.call(0, || self.store.read(&path, range).map_err(missing))?;

        // The size is known only now, so the rate limit applies afterwards.
        self.call(content.len(), || Ok(content))
    }
}

pub(super) fn damaged(cause: impl Display) -> io::Error {
    let cause = cause.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    io::Error::new(io::ErrorKind::InvalidData, format!("the repository is damaged: {cause:.400}"))
}

pub(super) fn path(kind: FileType, id: &Id) -> String {
    let id = id.to_hex();
    match kind {
        FileType::Config => CONFIG.to_owned(),
        FileType::Pack => format!("data/{}/{}", &id[..2], id.as_str()),
        _ => format!("{}/{}", kind.dirname(), id.as_str()),
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "mesh".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            return self.call(0, || match self.store.read(CONFIG, None) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                config => Ok(vec![(Id::default(), config?.len() as u32)]),
            });
        }

        let mut sizes = BTreeMap::new();
        for (path, size) in self.call(0, || self.store.list(kind.dirname()))? {
            let name = path.rsplit('/').next().unwrap_or_default();
            if let Ok(id) = name.parse::<Id>()
                && let Ok(size) = u32::try_from(size)
            {
                sizes.insert(id, size);
            }
        }

        if kind == FileType::Snapshot {
            sizes.extend(self.drafts.lock().iter().map(|(id, content)| (*id, content.len() as u32)));
        }
        Ok(sizes.into_iter().collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        if kind == FileType::Index {
            return self.read_index(id);
        }

        let draft = self.drafts.lock().get(id).cloned();
        match draft {
            Some(draft) => Ok(draft),
            None => self.read(kind, id, None),
        }
    }

    fn read_partial(&self, kind: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let range = u64::from(offset)..u64::from(offset) + u64::from(length);
        // The lock is held during the request, so that concurrent readers do not fetch the same window.
        let content = self.read_ahead.lock().read(id, range, |window| self.read(kind, id, Some(window)))?;
        content.ok_or_else(|| self.fail(damaged(format_args!("{} is truncated", path(kind, id)))))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if content.size() > FILE_BYTES_MAX {
            return Err(self.fail(io::Error::other("a directory has too many files to be backed up")));
        }

        let content = Bytes::from(content.into_vec().concat());
        if kind == FileType::Snapshot {
            self.drafts.lock().insert(*id, content);
            return Ok(());
        }

        self.call(content.len(), || self.store.write(&path(kind, id), content))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.call(0, || self.store.remove(&path(kind, id)))
    }
}
