//! The disk abstraction: a flat directory of files, with distinct errors for each failure mode.
//!
//! Implemented by [`crate::FileDisk`] (a real directory) and [`crate::MemoryDisk`] (fault injection). It has the
//! weakest POSIX semantics: a write may be lost or torn until that file's [`Disk::sync`], and a create, rename or
//! removal until [`Disk::sync_directory`]. Names are plain file names, never paths.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// A failed disk operation.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The disk is full, and the operation may be partly done. It can be retried once there is space.
    #[error("no space is left on the disk while writing {name}")]
    Full {
        /// The file being written.
        name: String,
    },
    /// The file does not exist.
    #[error("{name} does not exist")]
    NotFound {
        /// The requested file.
        name: String,
    },
    /// The file to create already exists.
    #[error("{name} exists already")]
    Exists {
        /// The file to create.
        name: String,
    },
    /// The name is not a plain file name.
    #[error("{name:?} is not a plain file name")]
    BadName {
        /// The rejected name.
        name: String,
    },
    /// The directory is locked by this or another process.
    #[error("data directory {} is in use by another process; stop that process or choose another directory", directory.display())]
    Locked {
        /// The directory.
        directory: PathBuf,
    },
    /// An operating system or device error.
    #[error("{operation} {name}")]
    Io {
        /// The failed operation, such as `open`, `read`, `write` or `sync`.
        operation: &'static str,
        /// The file or directory.
        name: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The simulated machine has lost power.
    #[error("the power is off")]
    Off,
}

/// A file opened for reading. It stays readable, and keeps its disk space, after it is removed or replaced, until the
/// last handle is dropped.
pub trait OpenFile: Debug + Send + Sync {
    /// Returns the length in bytes.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn length(&self) -> Result<u64, DiskError>;

    /// Like [`Disk::read_at`].
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;
}

/// A flat directory of files. It may be called from several threads, and each call is atomic with respect to the
/// others.
pub trait Disk: Debug + Send + Sync {
    /// Creates an empty file that only its owner can read.
    ///
    /// # Errors
    /// Returns [`DiskError::Exists`] if the name is taken.
    fn create(&self, name: &str) -> Result<(), DiskError>;

    /// Returns a file's length in bytes.
    ///
    /// # Errors
    /// Returns [`DiskError::NotFound`] or an I/O error.
    fn length(&self, name: &str) -> Result<u64, DiskError>;

    /// Writes all of `bytes` at `offset`, which must not exceed the file's length. Not durable until [`Disk::sync`].
    ///
    /// # Errors
    /// Returns [`DiskError::Full`], possibly after a partial write, [`DiskError::NotFound`] or an I/O error.
    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Fills `buffer` from `offset` and returns the byte count, which is short only at the end of the file.
    ///
    /// # Errors
    /// Returns [`DiskError::NotFound`] or an I/O error.
    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;

    /// Opens a file for reading.
    ///
    /// # Errors
    /// Returns [`DiskError::NotFound`] or an I/O error.
    fn open(&self, name: &str) -> Result<Arc<dyn OpenFile>, DiskError>;

    /// Reserves `bytes` of disk space, so that other files cannot take it. A smaller amount releases the difference.
    /// Returns the reserved amount, which is unchanged if there is no space for more. The reservation survives
    /// restarts.
    ///
    /// # Errors
    /// Fails on an I/O error, but never with [`DiskError::Full`].
    fn reserve(&self, bytes: u64) -> Result<u64, DiskError>;

    /// Makes the file's content durable. After a failure, the state of everything written since the last successful
    /// sync is unknown, even if a second call succeeds.
    ///
    /// # Errors
    /// Returns [`DiskError::NotFound`] or an I/O error.
    fn sync(&self, name: &str) -> Result<(), DiskError>;

    /// Renames a file, replacing any file with the new name.
    ///
    /// # Errors
    /// Returns [`DiskError::NotFound`] or an I/O error.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file.
    ///
    /// # Errors
    /// Returns [`DiskError::NotFound`] or an I/O error.
    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Lists all file names, in no particular order.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// Makes creations, renames and removals durable.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn sync_directory(&self) -> Result<(), DiskError>;
}
