//! The files of buffered request bodies, and the limit on their size. They have no names, so a crash leaves none behind.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use connection_budget::Source;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::warn;

/// The most that all files hold, however large the disk is.
const TOTAL_BYTES_MAX: u64 = 64 << 30;

/// This much of the file system stays free. By default, the kubelet evicts pods below 15%.
const RESERVED_PERCENT: u64 = 16;

/// On a fuller disk, the files may still take this fraction of the free space, so that small uploads keep working.
const FULL_DISK_DIVISOR: u64 = 64;

/// Maximum concurrent reads and writes. Each occupies a thread.
const OPERATIONS_MAX: usize = 4;

/// A read or write fails after this long, so that a hung disk does not hold requests.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Why a body cannot be buffered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SpoolError {
    #[error("the client's share of the free disk space is used up")]
    Full,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The size of the file system and its use, in bytes.
#[derive(Clone, Copy, Debug)]
struct Space {
    size: u64,
    free: u64,
    held_by_all: u64,
    held_by_client: u64,
}

impl Space {
    /// A client may hold only as much as it leaves for others.
    fn allows(self, bytes: u64) -> bool {
        let usable = self.free.saturating_add(self.held_by_all);
        let above_reserve = usable.saturating_sub(self.size / 100 * RESERVED_PERCENT);
        let capacity = above_reserve.max(usable / FULL_DISK_DIVISOR).min(TOTAL_BYTES_MAX);

        self.held_by_client + bytes <= capacity.saturating_sub(self.held_by_all + bytes)
    }
}

/// The directory that all requests share.
#[derive(Debug)]
pub(crate) struct Disk {
    directory: PathBuf,
    held: Mutex<HeldBytes>,
    operations: Arc<Semaphore>,
    last_warning: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct HeldBytes {
    total: u64,
    by_client: BTreeMap<Source, u64>,
}

impl Disk {
    pub(crate) fn new(directory: PathBuf) -> Self {
        let operations = Arc::new(Semaphore::new(OPERATIONS_MAX));
        Self { directory, held: Mutex::default(), operations, last_warning: Mutex::default() }
    }

    fn reserve(&self, client: Source, bytes: u64) -> Result<(), SpoolError> {
        let stats = nix::sys::statvfs::statvfs(&self.directory).map_err(io::Error::from)?;

        let mut held = self.held.lock();
        let space = Space {
            size: stats.blocks().saturating_mul(stats.fragment_size()),
            free: stats.blocks_available().saturating_mul(stats.fragment_size()),
            held_by_all: held.total,
            held_by_client: held.by_client.get(&client).copied().unwrap_or_default(),
        };
        if !space.allows(bytes) {
            return Err(SpoolError::Full);
        }

        held.total += bytes;
        held.by_client.insert(client, space.held_by_client + bytes);
        Ok(())
    }

    fn release(&self, client: Source, bytes: u64) {
        let mut held = self.held.lock();
        held.total -= bytes;

        let remaining = held.by_client.remove(&client).unwrap_or_default() - bytes;
        if remaining > 0 {
            held.by_client.insert(client, remaining);
        }
    }

    /// Runs a file operation on a blocking thread, with limits on concurrency and time, and warns if it fails.
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> Result<T, SpoolError> + Send + 'static,
    ) -> Result<T, SpoolError> {
        let running = async {
            let permit = self.operations.clone().acquire_owned().await;
            let task = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                operation()
            });
            task.await.map_err(io::Error::from)?
        };

        let result = timeout(OPERATION_TIMEOUT, running).await;
        result.unwrap_or_else(|elapsed| Err(SpoolError::Io(elapsed.into()))).inspect_err(|error| self.warn(error))
    }

    fn warn(&self, error: &SpoolError) {
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            warn!(%error, directory = %self.directory.display(), "failed to buffer an upload");
        }
    }
}

/// The file of one body. The first write creates it.
pub(super) struct SpoolFile {
    disk: Arc<Disk>,
    client: Source,
    file: OnceLock<File>,
    reserved_bytes: AtomicU64,
}

impl SpoolFile {
    pub(super) fn new(disk: Arc<Disk>, client: Source) -> Arc<Self> {
        Arc::new(Self { disk, client, file: OnceLock::new(), reserved_bytes: AtomicU64::new(0) })
    }

    pub(super) async fn write(self: Arc<Self>, offset: u64, part: Bytes) -> Result<(), SpoolError> {
        let disk = self.disk.clone();
        let write = move || {
            let file = self.open()?;
            self.disk.reserve(self.client, part.len() as u64)?;
            self.reserved_bytes.fetch_add(part.len() as u64, Relaxed);
            Ok(file.write_all_at(&part, offset)?)
        };
        disk.run(write).await
    }

    pub(super) async fn read(self: Arc<Self>, offset: u64, count: usize) -> Result<Bytes, SpoolError> {
        let disk = self.disk.clone();
        let read = move || {
            let mut part = vec![0; count];
            self.open()?.read_exact_at(&mut part, offset)?;
            Ok(Bytes::from(part))
        };
        disk.run(read).await
    }

    fn open(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }

        let file = tempfile::tempfile_in(&self.disk.directory)?;
        Ok(self.file.get_or_init(|| file))
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        let Some(file) = self.file.take() else { return };
        self.disk.release(self.client, *self.reserved_bytes.get_mut());

        // Freeing the blocks of a large file can take seconds.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_half_of_the_space_that_others_leave() {
        const MIB: u64 = 1 << 20;

        for (case, size, free, by_others, by_client, allowed) in [
            ("empty disk", 1000, 1000, 0, 0, 420),
            ("own uploads count", 1000, 600, 0, 400, 20),
            ("beside a client at its limit", 1000, 580, 420, 0, 210),
            ("nearly full disk", 1000, 128, 0, 0, 1),
            ("full disk", 1000, 0, 0, 0, 0),
            ("huge disk", 9_000_000, 9_000_000, 0, 0, 32 << 10),
        ] {
            let held_by_all = (by_others + by_client) * MIB;
            let space = Space { size: size * MIB, free: free * MIB, held_by_all, held_by_client: by_client * MIB };
            assert!(space.allows(allowed * MIB) && !space.allows(allowed * MIB + 1), "{case}");
        }
    }

    #[tokio::test]
    async fn a_file_has_no_name_and_returns_its_space() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Arc::new(Disk::new(directory.path().into()));

        let file = SpoolFile::new(disk.clone(), Source::default());
        file.clone().write(0, "abc".into()).await.unwrap();
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        assert_eq!(disk.held.lock().total, 3);

        assert_eq!(file.read(1, 2).await.unwrap(), "bc");
        assert_eq!(disk.held.lock().total, 0);
        assert!(disk.held.lock().by_client.is_empty());
    }
}
