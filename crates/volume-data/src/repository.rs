//! A restic repository with the backups of one volume, or of the cluster's state.
//!
//! There are no restic locks. The leader runs one task per repository at a time, and pruning only marks unused packs at
//! first, so that a backup from a node that has lost contact cannot refer to removed data.

mod archive;
mod backend;
mod backup;
mod blobs;
mod files;
mod index_race;
mod node;
mod raw;
mod read_ahead;
mod restore;
mod snapshots;
mod structure;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Span;
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{Chunker, MasterKey};
use rustic_core::{
    CheckOptions, ConfigOptions, Credentials, KeyOptions, LimitOption, OpenStatus, PruneOptions, ReadSubsetOption,
    RepositoryBackends, RepositoryOptions, RusticResult,
};

use self::backend::Backend;
pub use self::backup::{Part, Saved, back_up};
pub use self::snapshots::{Label, Snapshot};
use crate::job::Job;
use crate::key::RepositoryKey;
use crate::store::{CONFIG, Store};

/// The size of a pack. Several are in memory at once, and rustic's default grows with the repository.
const PACK_BYTES: u64 = 8 << 20;

/// How much a sample verification reads back, in bytes.
const SAMPLE_BYTES: u64 = 64 << 20;

/// How long an unused pack stays after a prune has marked it, in hours.
const GRACE_HOURS: i64 = 1;

/// How a repository splits files into the chunks that it deduplicates. restic reads both kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chunking {
    /// At every MiB. This suits files that change in place, and is several times faster.
    Fixed,
    /// By content. This suits dumps, in which an insertion shifts everything after it.
    ByContent,
}

/// An open repository.
pub struct Repository {
    backend: Arc<Backend>,
    credentials: Credentials,
    inner: rustic_core::Repository<OpenStatus>,
}

impl Repository {
    /// Opens a repository.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::NotFound`] if there is none. Also fails if the key is wrong.
    pub fn open(store: Arc<dyn Store>, key: &RepositoryKey, job: &Job) -> io::Result<Self> {
        store.read(CONFIG, None).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::new(error.kind(), "there are no backups in this location"),
            _ => error,
        })?;

        let backend = Arc::new(Backend::new(store, job.clone()));
        let closed = closed(&backend)?;
        let credentials = credentials(key)?;

        let wrong_key = || {
            io::Error::other("cannot decrypt the repository: the recovery key is wrong, or its config file is damaged")
        };
        let inner = closed.open(&credentials).map_err(|_| backend.take_failure().unwrap_or_else(wrong_key))?;
        Ok(Self { backend, credentials, inner })
    }

    /// Opens a repository, and creates it with this chunking if there is none.
    ///
    /// # Errors
    /// Fails if the store is unavailable or the key is wrong.
    pub fn open_or_create(
        store: Arc<dyn Store>,
        key: &RepositoryKey,
        chunking: Chunking,
        job: &Job,
    ) -> io::Result<Self> {
        match Self::open(store.clone(), key, job) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            opened => return opened,
        }

        let id = hex::encode(digest(&SHA256, key.file.as_bytes()));
        store.write(&format!("keys/{id}"), Bytes::from(key.file.clone()))?;

        let backend = Arc::new(Backend::new(store, job.clone()));
        let closed = closed(&backend)?;
        let credentials = credentials(key)?;

        let mut config = ConfigOptions::default();
        config.set_chunker = (chunking == Chunking::Fixed).then_some(Chunker::FixedSize);
        config.set_datapack_size = PACK_BYTES.to_string().parse().ok();
        config.set_datapack_growfactor = Some(0);
        config.set_treepack_growfactor = Some(0);

        let inner = backend.explain(closed.init(&credentials, &KeyOptions::default(), &config))?;
        Ok(Self { backend, credentials, inner })
    }

    /// Marks data that no backup needs, and removes what an earlier prune marked. Without `may_repack` it copies no
    /// data except twins (ADR 116), so it also works on a full disk.
    ///
    /// # Errors
    /// Fails if the store is unavailable or the repository is damaged. No backup is affected.
    pub fn prune(&self, may_repack: bool) -> io::Result<()> {
        self.prune_after(Span::new().hours(GRACE_HOURS), may_repack)
    }

    fn prune_after(&self, grace: Span, may_repack: bool) -> io::Result<()> {
        // The plan is as large as the index, and a verification has just freed as much in other threads' arenas.
        malloc_tuning::trim();

        let options = PruneOptions::default().keep_delete(grace).fast_repack(true);
        let options = if may_repack { options } else { options.max_repack(LimitOption::Percentage(0)) };
        let plan = self.run(self.inner.prune_plan(&options))?;

        self.protect_twins()?;
        self.run(self.inner.prune(&options, plan))
    }

    /// Checks that every backup's data exists, and reads back all of it or a random sample.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidData`] if the repository is damaged.
    pub fn verify(&self, reads_all: bool) -> io::Result<()> {
        self.backend.reset();
        self.snapshot_files("")?.ensure_intact()?;

        let subset = if reads_all { ReadSubsetOption::All } else { ReadSubsetOption::Size(SAMPLE_BYTES) };
        let check = || self.inner.check(CheckOptions::default().read_data(true).read_data_subset(subset));
        let results = self.run(index_race::guard(check))?;

        // A check reports a failed read as damage.
        if let Some(failure) = self.backend.take_failure() {
            return Err(failure);
        }

        let Err(summary) = results.is_ok() else { return Ok(()) };
        match results.0.iter().find(|(level, _)| format!("{level:?}") == "Error") {
            Some((_, first_error)) => Err(backend::damaged(first_error)),
            None => Err(backend::damaged(summary.display_log())),
        }
    }

    /// Returns another handle, because loading the index consumes one.
    fn reopen(&self) -> io::Result<rustic_core::Repository<OpenStatus>> {
        self.run(closed(&self.backend)?.open(&self.credentials))
    }

    fn run<T>(&self, result: RusticResult<T>) -> io::Result<T> {
        self.backend.explain(result)
    }
}

fn credentials(key: &RepositoryKey) -> io::Result<Credentials> {
    let master: MasterKey = serde_json::from_str(&key.master)?;
    Ok(Credentials::Masterkey(master))
}

fn closed(backend: &Arc<Backend>) -> io::Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(backend.clone(), None);
    backend.explain(rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends))
}
