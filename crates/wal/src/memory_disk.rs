//! An in-memory [`Disk`] for tests and simulations, with power cuts, torn writes, ignored syncs, bit rot and limited
//! capacity.
//!
//! A [`MemoryDisk`] is a handle, and clones share the same disk. All randomness comes from the caller's seed.
//! [`MemoryDisk::power_cut`] invalidates every handle, as it would kill the process. [`MemoryDisk::restart`] returns a
//! new handle to what survived: synced content, any part of the unsynced content, and a prefix of the unsynced
//! directory changes.

mod file_system;

use std::fmt;
use std::sync::Arc;

use file_system::{FileSystem, SplitMix};
use parking_lot::Mutex;

use crate::disk::{Disk, DiskError, OpenFile};

/// The faults to inject.
#[derive(Clone, Default)]
pub struct Faults {
    /// Total size of all files in bytes, or `None` for unlimited.
    pub capacity: Option<u64>,
    /// Syncs succeed without doing anything.
    pub lie_about_sync: bool,
    /// Syncs fail with an I/O error.
    pub fail_sync: bool,
    /// After this many more changes (write, sync, create, rename, remove), the power fails during the next one.
    pub power_cut_after: Option<u64>,
    /// Called with the operation's name before each operation, outside all locks, to count, delay or block it.
    pub hook: Option<Arc<dyn Fn(&'static str) + Send + Sync>>,
}

impl fmt::Debug for Faults {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Faults")
            .field("capacity", &self.capacity)
            .field("lie_about_sync", &self.lie_about_sync)
            .field("fail_sync", &self.fail_sync)
            .field("power_cut_after", &self.power_cut_after)
            .finish_non_exhaustive()
    }
}

/// A handle to a simulated machine's disk.
#[derive(Clone, Debug)]
pub struct MemoryDisk {
    /// The boot that this handle belongs to.
    boot: u64,
    machine: Arc<Mutex<Machine>>,
}

#[derive(Debug)]
struct Machine {
    boot: u64,
    files: FileSystem,
    faults: Faults,
    rng: SplitMix,
    changes: u64,
    /// Reserved bytes of the capacity.
    reserved: u64,
}

impl MemoryDisk {
    /// Creates an empty disk whose random behavior depends only on `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let machine = Machine {
            boot: 0,
            files: FileSystem::default(),
            faults: Faults::default(),
            rng: SplitMix(seed),
            changes: 0,
            reserved: 0,
        };
        Self { boot: 0, machine: Arc::new(Mutex::new(machine)) }
    }

    /// Sets the faults to inject from now on.
    pub fn set_faults(&self, faults: Faults) {
        self.machine.lock().faults = faults;
    }

    /// Cuts the power. All handles become invalid, and unsynced data survives fully, partly or not at all.
    pub fn power_cut(&self) {
        self.machine.lock().cut();
    }

    /// Kills only the process. All handles become invalid, and no data is lost.
    pub fn kill(&self) {
        self.machine.lock().boot += 1;
    }

    /// Returns a new handle after [`Self::power_cut`] or [`Self::kill`], and cancels any pending `power_cut_after`.
    #[must_use]
    pub fn restart(&self) -> Self {
        let mut machine = self.machine.lock();
        machine.faults.power_cut_after = None;
        Self { boot: machine.boot, machine: self.machine.clone() }
    }

    /// Returns an independent copy of the disk, for trying several outcomes from one state.
    #[must_use]
    pub fn fork(&self) -> Self {
        let machine = self.machine.lock();
        let copy = Machine {
            boot: machine.boot,
            files: machine.files.clone(),
            faults: machine.faults.clone(),
            rng: machine.rng,
            changes: machine.changes,
            reserved: machine.reserved,
        };
        Self { boot: machine.boot, machine: Arc::new(Mutex::new(copy)) }
    }

    /// Like [`Self::fork`], with a different seed.
    #[must_use]
    pub fn fork_with(&self, seed: u64) -> Self {
        let fork = self.fork();
        fork.machine.lock().rng = SplitMix(seed);
        fork
    }

    /// Returns the number of changes so far, as counted by [`Faults::power_cut_after`].
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.machine.lock().changes
    }

    /// Returns the bytes in use: all files, including removed ones that are still open, plus the reserve.
    #[must_use]
    pub fn used(&self) -> u64 {
        let machine = self.machine.lock();
        machine.files.used() + machine.reserved
    }

    /// Returns a file's content as a reader sees it.
    #[must_use]
    pub fn content(&self, name: &str) -> Option<Vec<u8>> {
        self.machine.lock().files.content(name).cloned()
    }

    /// Durably replaces a file's content, to simulate corruption, truncation or a foreign file.
    pub fn overwrite(&self, name: &str, content: Vec<u8>) {
        self.machine.lock().files.overwrite(name, content);
    }

    /// Durably flips one bit. Does nothing beyond the end of the file.
    pub fn flip(&self, name: &str, byte: usize, bit: u8) {
        if let Some(mut content) = self.content(name)
            && let Some(target) = content.get_mut(byte)
        {
            *target ^= 1 << (bit % 8);
            self.overwrite(name, content);
        }
    }

    /// Runs an operation if this handle is still valid.
    fn access<T>(
        &self,
        operation: &'static str,
        body: impl FnOnce(&mut Machine) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        // The hook runs without the lock, so that it can block this operation while others continue.
        let hook = self.machine.lock().faults.hook.clone();
        if let Some(hook) = hook {
            hook(operation);
        }

        let mut machine = self.machine.lock();
        if machine.boot != self.boot {
            return Err(DiskError::Off);
        }

        body(&mut machine)
    }

    /// Runs a mutating operation. If the power fails during it, it may or may not take effect.
    fn change(
        &self,
        operation: &'static str,
        body: impl FnOnce(&mut Machine) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        self.access(operation, |machine| {
            machine.changes += 1;

            if machine.faults.power_cut_after != Some(0) {
                machine.faults.power_cut_after = machine.faults.power_cut_after.map(|left| left - 1);
                return body(machine);
            }

            if machine.rng.below(2) == 0 {
                // The operation takes effect, but the caller sees an error.
                let _ = body(machine);
            }

            machine.cut();
            Err(DiskError::Off)
        })
    }
}

impl Machine {
    fn cut(&mut self) {
        self.boot += 1;
        self.files.power_cut(&mut self.rng);
    }
}

impl Disk for MemoryDisk {
    fn create(&self, name: &str) -> Result<(), DiskError> {
        self.change("create", |machine| machine.files.create(name))
    }

    fn length(&self, name: &str) -> Result<u64, DiskError> {
        self.access("length", |machine| {
            machine.files.content(name).map(|content| content.len() as u64).ok_or_else(|| missing(name))
        })
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.change("write", |machine| {
            let capacity = machine.faults.capacity.map(|capacity| capacity.saturating_sub(machine.reserved));
            machine.files.write(name, offset, bytes, capacity)
        })
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.access("read", |machine| {
            let content = machine.files.content(name).ok_or_else(|| missing(name))?;
            Ok(copy(content, offset, buffer))
        })
    }

    fn open(&self, name: &str) -> Result<Arc<dyn OpenFile>, DiskError> {
        let (inode, held) = self.access("open", |machine| machine.files.open(name).ok_or_else(|| missing(name)))?;
        Ok(Arc::new(Opened { disk: self.clone(), name: name.to_owned(), inode, _held: held }))
    }

    fn reserve(&self, bytes: u64) -> Result<u64, DiskError> {
        self.access("set_aside", |machine| {
            let free = machine.faults.capacity.map_or(u64::MAX, |all| all.saturating_sub(machine.files.used()));
            // Shrinking always succeeds, even if the capacity has been lowered since.
            if bytes <= machine.reserved.max(free) {
                machine.reserved = bytes;
            }
            Ok(machine.reserved)
        })
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        self.change("sync", |machine| {
            if machine.faults.fail_sync {
                let source = std::io::Error::other("simulated device failure");
                return Err(DiskError::Io { operation: "sync", name: name.to_owned(), source });
            }
            if machine.faults.lie_about_sync {
                return Ok(());
            }

            machine.files.sync(name)
        })
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.change("rename", |machine| machine.files.rename(from, to))
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.change("remove", |machine| machine.files.remove(name))
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.access("list", |machine| Ok(machine.files.names()))
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        self.change("sync_directory", |machine| {
            if !machine.faults.lie_about_sync {
                machine.files.sync_directory();
            }
            Ok(())
        })
    }
}

/// A file opened during one boot, which may have been removed since.
#[derive(Debug)]
struct Opened {
    disk: MemoryDisk,
    name: String,
    inode: u64,
    /// Keeps the content alive.
    _held: Arc<()>,
}

impl Opened {
    fn access<T>(&self, operation: &'static str, body: impl FnOnce(&[u8]) -> T) -> Result<T, DiskError> {
        self.disk.access(operation, |machine| {
            machine.files.inode(self.inode).map(|content| body(content)).ok_or_else(|| missing(&self.name))
        })
    }
}

impl OpenFile for Opened {
    fn length(&self) -> Result<u64, DiskError> {
        self.access("length", |content| content.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.access("read", |content| copy(content, offset, buffer))
    }
}

fn copy(content: &[u8], offset: u64, buffer: &mut [u8]) -> usize {
    let rest = usize::try_from(offset).ok().and_then(|offset| content.get(offset..)).unwrap_or(&[]);
    let count = rest.len().min(buffer.len());
    buffer[..count].copy_from_slice(&rest[..count]);
    count
}

fn missing(name: &str) -> DiskError {
    DiskError::NotFound { name: name.to_owned() }
}
