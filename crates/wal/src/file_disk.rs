//! A [`Disk`] backed by a real directory.
//!
//! The directory has mode 0700 and its files 0600. An advisory lock keeps out a second process. Files stay open between
//! calls. Disk space is reserved with a dedicated file.

use std::collections::HashMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, posix_fallocate};
use parking_lot::Mutex;

use crate::disk::{Disk, DiskError, OpenFile};
use crate::names;

/// Maximum open files, more than the segments that replication reads concurrently.
const OPEN_FILES: usize = 64;

/// A locked directory. The lock is released on drop or when the process exits.
#[derive(Debug)]
pub struct FileDisk {
    root: PathBuf,
    directory: File,
    files: Mutex<HashMap<String, Arc<File>>>,
    _lock: Flock<File>,
}

impl FileDisk {
    /// Opens and locks the directory, creating it and its parents if needed.
    ///
    /// # Errors
    /// Returns [`DiskError::Locked`] if another process holds the lock, or an I/O error.
    pub fn open(root: &Path) -> Result<Self, DiskError> {
        let name = root.display().to_string();
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(root).map_err(|error| failure("create directory", &name, error))?;
        let directory = File::open(root).map_err(|error| failure("open directory", &name, error))?;

        // Synced files are lost with a directory whose own entry is not on disk. An earlier process may have created it.
        let synced = File::open(root.join("..")).and_then(|parent| parent.sync_all());
        synced.map_err(|error| failure("sync the parent of", &name, error))?;

        // The kernel releases a `flock` when the process dies, so a crash leaves no stale lock.
        let path = root.join(names::LOCK);
        let file = open_or_create(&path).map_err(|error| failure("open", &path.display().to_string(), error))?;
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
            Errno::EWOULDBLOCK => DiskError::Locked { directory: root.to_owned() },
            other => failure("lock", &name, other.into()),
        })?;

        Ok(Self { root: root.to_owned(), directory, files: Mutex::default(), _lock: lock })
    }

    fn path(&self, name: &str) -> Result<PathBuf, DiskError> {
        let mut parts = Path::new(name).components();
        match (parts.next(), parts.next()) {
            // `components` drops a trailing `/` or `/.`, which the comparison with the name catches.
            (Some(Component::Normal(part)), None) if part == name => Ok(self.root.join(name)),
            _ => Err(DiskError::BadName { name: name.to_owned() }),
        }
    }

    /// Returns the cached handle of a file, or opens it.
    fn file(&self, name: &str) -> Result<Arc<File>, DiskError> {
        let path = self.path(name)?;

        // The lock is held while opening, so that a concurrent rename or removal cannot leave a stale handle in the
        // cache.
        let mut files = self.files.lock();
        if let Some(file) = files.get(name) {
            return Ok(file.clone());
        }

        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(nix::libc::O_NOFOLLOW);
        let file = Arc::new(options.open(path).map_err(|error| failure("open", name, error))?);

        cache_file(&mut files, name, &file);
        Ok(file)
    }
}

impl Disk for FileDisk {
    fn create(&self, name: &str) -> Result<(), DiskError> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(self.path(name)?).map_err(|error| failure("create", name, error))?;

        cache_file(&mut self.files.lock(), name, &Arc::new(file));
        Ok(())
    }

    fn length(&self, name: &str) -> Result<u64, DiskError> {
        self.file(name)?.metadata().map(|data| data.len()).map_err(|error| failure("stat", name, error))
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file(name)?.write_all_at(bytes, offset).map_err(|error| failure("write", name, error))
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        read(&*self.file(name)?, name, offset, buffer)
    }

    fn open(&self, name: &str) -> Result<Arc<dyn OpenFile>, DiskError> {
        Ok(Arc::new(Opened { file: self.file(name)?, name: name.to_owned() }))
    }

    fn reserve(&self, bytes: u64) -> Result<u64, DiskError> {
        let failed = |error| failure("reserve space in", names::RESERVE, error);
        let file = open_or_create(&self.root.join(names::RESERVE)).map_err(failed)?;
        let before = file.metadata().map_err(failed)?.len();

        if bytes <= before {
            return file.set_len(bytes).map(|()| bytes).map_err(failed);
        }

        // `set_len` would only make the file sparse, and hold no blocks.
        match posix_fallocate(&file, 0, i64::try_from(bytes).unwrap_or(i64::MAX)) {
            Ok(()) => Ok(bytes),
            // Release any partial allocation.
            Err(Errno::ENOSPC | Errno::EDQUOT) => file.set_len(before).map(|()| before).map_err(failed),
            // Some file systems cannot preallocate. They have no reserve, so a full disk stops writes immediately.
            Err(Errno::EOPNOTSUPP | Errno::EINVAL | Errno::ENOSYS) => Ok(bytes),
            Err(errno) => Err(failed(errno.into())),
        }
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        // `fdatasync` also persists the file's length. It skips only metadata that reads do not need, such as times.
        self.file(name)?.sync_data().map_err(|error| failure("sync", name, error))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        // The lock is held across the rename, so that the cache and the directory change together.
        let mut files = self.files.lock();
        std::fs::rename(self.path(from)?, self.path(to)?).map_err(|error| failure("rename", from, error))?;

        files.remove(to);
        if let Some(file) = files.remove(from) {
            files.insert(to.to_owned(), file);
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        let mut files = self.files.lock();
        // A cached handle would keep the file's space allocated.
        files.remove(name);
        std::fs::remove_file(self.path(name)?).map_err(|error| failure("remove", name, error))
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let root = self.root.display().to_string();
        let entries = std::fs::read_dir(&self.root).map_err(|error| failure("list", &root, error))?;

        entries
            .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<_>>()
            .map_err(|error| failure("list", &root, error))
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        self.directory.sync_all().map_err(|error| failure("sync", &self.root.display().to_string(), error))
    }
}

/// An open file that may have been removed.
#[derive(Debug)]
struct Opened {
    file: Arc<File>,
    name: String,
}

impl OpenFile for Opened {
    fn length(&self) -> Result<u64, DiskError> {
        self.file.metadata().map(|data| data.len()).map_err(|error| failure("stat", &self.name, error))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        read(&self.file, &self.name, offset, buffer)
    }
}

/// Opens a private file without truncating it or following a symlink, and creates it if needed.
fn open_or_create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(nix::libc::O_NOFOLLOW);
    options.open(path)
}

/// Fills `buffer`, or as much of it as the file has.
fn read(file: &File, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
    let mut read = 0;
    while read < buffer.len() {
        // A short read is not the end of the file. Only a read of zero bytes is.
        match file.read_at(&mut buffer[read..], offset + read as u64) {
            Ok(0) => break,
            Ok(count) => read += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(failure("read", name, error)),
        }
    }
    Ok(read)
}

fn cache_file(files: &mut HashMap<String, Arc<File>>, name: &str, file: &Arc<File>) {
    // Callers hold their own references, so this closes only the files that are not in use.
    if files.len() >= OPEN_FILES {
        files.clear();
    }
    files.insert(name.to_owned(), file.clone());
}

fn failure(operation: &'static str, name: &str, source: io::Error) -> DiskError {
    let name = name.to_owned();
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::Full { name },
        io::ErrorKind::NotFound => DiskError::NotFound { name },
        io::ErrorKind::AlreadyExists => DiskError::Exists { name },
        _ => DiskError::Io { operation, name, source },
    }
}
