//! A restic repository with the backups of one volume, or of the cluster's state.
//!
//! There are no restic locks. The leader runs one task per repository at a time, and pruning only marks unused packs at
//! first, so that a backup from a node that has lost contact cannot refer to removed data.

mod archive;
mod backend;
mod backup;
mod blobs;
mod files;
mod node;
mod pack;
mod raw;
mod read_ahead;
mod repair;
mod restore;
mod snapshots;
mod structure;
#[cfg(test)]
mod tests;
mod unrestorable;
mod verification;

use std::io;
use std::sync::Arc;

use rustic_core::jiff::Span;
use rustic_core::repofile::{Chunker, MasterKey};
use rustic_core::{
    ConfigOptions, Credentials, FileType, KeyOptions, LimitOption, OpenStatus, PruneOptions, RepositoryBackends,
    RepositoryOptions, RusticResult,
};

use self::backend::Backend;
pub use self::backup::{Part, Saved, back_up};
use self::raw::RawFiles;
pub use self::snapshots::{Label, Snapshot};
pub use self::verification::{Coverage, SLICES};
use crate::job::Job;
use crate::key::RepositoryKey;
use crate::store::{CONFIG, Store};

/// The size of a pack. Several are in memory at once, and rustic's default grows with the repository.
const PACK_BYTES: u64 = 8 << 20;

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

/// The repository has backups, but no config file.
#[derive(Debug, thiserror::Error)]
#[error("the repository is damaged: its config file is missing")]
struct MissingConfig;

/// Returns whether an error of a repository means that stored data is damaged or missing, so that
/// [`Repository::repair`] is needed. An unavailable store, a wrong key, a full disk and a cancellation are not damage.
#[must_use]
pub fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || matches!(error.get_ref(), Some(cause) if cause.is::<MissingConfig>())
}

/// An open repository.
pub struct Repository {
    backend: Arc<Backend>,
    raw: RawFiles,
    credentials: Credentials,
    inner: rustic_core::Repository<OpenStatus>,
}

impl Repository {
    /// Opens a repository.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::NotFound`] if there is no config file. Also fails if the key is wrong.
    pub fn open(store: Arc<dyn Store>, key: &RepositoryKey, job: &Job) -> io::Result<Self> {
        let raw = RawFiles::new(store.clone(), key, job)?;
        check_config(&*store, &raw)?;

        let backend = Arc::new(Backend::new(store, job.clone()));
        let closed = closed(&backend)?;
        let credentials = credentials(key)?;

        let inner = backend.explain(closed.open(&credentials))?;
        Ok(Self { backend, raw, credentials, inner })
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

        let raw = RawFiles::new(store.clone(), key, job)?;
        raw.write(FileType::Key, key.file.clone().into_bytes())?;

        let backend = Arc::new(Backend::new(store, job.clone()));
        let closed = closed(&backend)?;
        let credentials = credentials(key)?;

        let mut config = ConfigOptions::default();
        config.set_chunker = (chunking == Chunking::Fixed).then_some(Chunker::FixedSize);
        config.set_datapack_size = PACK_BYTES.to_string().parse().ok();
        config.set_datapack_growfactor = Some(0);
        config.set_treepack_growfactor = Some(0);

        let inner = backend.explain(closed.init(&credentials, &KeyOptions::default(), &config))?;
        Ok(Self { backend, raw, credentials, inner })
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

    /// Returns another handle, because loading the index consumes one.
    fn reopen(&self) -> io::Result<rustic_core::Repository<OpenStatus>> {
        self.run(closed(&self.backend)?.open(&self.credentials))
    }

    /// Converts a result of rustic, and replaces its error with the underlying cause.
    fn run<T>(&self, result: RusticResult<T>) -> io::Result<T> {
        self.backend.explain(result)
    }
}

/// Checks that the config file exists and can be decrypted. The error distinguishes an empty location, damage and a
/// wrong key.
fn check_config(store: &dyn Store, raw: &RawFiles) -> io::Result<()> {
    let config = match store.read(CONFIG, None) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if raw.list(FileType::Snapshot)?.is_empty() {
                return Err(io::Error::new(error.kind(), "there are no backups in this location"));
            }
            return Err(io::Error::new(error.kind(), MissingConfig));
        }
        config => config?,
    };

    if raw.decrypt(&config).is_some() {
        return Ok(());
    }
    if repair::is_right_key(raw)? {
        return Err(backend::damaged("its config file cannot be decrypted"));
    }
    Err(wrong_key())
}

fn wrong_key() -> io::Error {
    io::Error::other("cannot decrypt the repository: the recovery key is wrong, or all of its files are damaged")
}

fn credentials(key: &RepositoryKey) -> io::Result<Credentials> {
    let master: MasterKey = serde_json::from_str(&key.master)?;
    Ok(Credentials::Masterkey(master))
}

/// Returns rustic's handle for a repository that has not been opened with a key yet.
fn closed(backend: &Arc<Backend>) -> io::Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(backend.clone(), None);
    backend.explain(rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends))
}
