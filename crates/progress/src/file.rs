//! The empty file in which a node's processes count their heartbeats. **Stable format**: helpers outlive an upgrade.
//!
//! A heartbeat extends a record lock (fcntl(2)) by one byte. Unlike a write, that neither wears a disk nor waits for
//! one. The kernel also names the lock's holder and drops the lock when that exits, so no process ID is ever stale.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};

/// The file's name in the state directory.
pub const FILE: &str = "heartbeats.lock";

/// A lock starts at an offset that holds the role and the process ID. The bits below them leave space for the count.
const ROLE_SHIFT: u32 = 56;
const PID_SHIFT: u32 = 32;

/// Maximum processes that are read. A node has four, and at most one logger for each container.
const PROCESSES_MAX: usize = 4096;

/// The job of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// `mesh up` or `mesh join`.
    Control = 1,
    /// `mesh dataplane`.
    Dataplane = 2,
    /// Writes the containers' logs.
    Logger = 3,
    /// Enforces the leases of volumes.
    Watchdog = 4,
    /// Watches the other processes.
    Guard = 5,
}

impl Role {
    const ALL: [Self; 5] = [Self::Control, Self::Dataplane, Self::Logger, Self::Watchdog, Self::Guard];
}

/// A running process that sends heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// Its job.
    pub role: Role,
    /// Its ID, which is positive.
    pub pid: i32,
}

/// The number of heartbeats that each process has sent.
pub type Heartbeats = BTreeMap<Process, i64>;

/// An open heartbeat file. A process must open it only once, because closing any copy drops its lock.
#[derive(Debug)]
pub struct HeartbeatFile {
    file: File,
    path: PathBuf,
    sent: AtomicI64,
}

impl HeartbeatFile {
    /// Opens the file in a node's state directory, and creates both if necessary.
    ///
    /// # Errors
    /// Fails if the directory is not writable.
    pub fn in_directory(state_dir: &Path) -> io::Result<Self> {
        let path = std::path::absolute(state_dir.join(FILE))?;
        if !path.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(state_dir)?;
            OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        }

        Self::open(&path)
    }

    /// Creates a file that only the helpers of this process can find, for a node without a state directory.
    ///
    /// # Errors
    /// Returns the kernel's error.
    pub fn in_memory() -> io::Result<Self> {
        let file = File::from(memfd_create(c"heartbeats", MFdFlags::MFD_CLOEXEC)?);
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());

        Ok(Self { file, path: path.into(), sent: AtomicI64::default() })
    }

    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, path: path.to_owned(), sent: AtomicI64::default() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Sends one heartbeat of this process.
    ///
    /// # Errors
    /// Fails if the file system has no record locks.
    pub fn beat(&self, role: Role) -> io::Result<()> {
        let start = ((role as i64) << ROLE_SHIFT) | (i64::from(std::process::id()) << PID_SHIFT);
        let count = self.sent.fetch_add(1, Ordering::Relaxed) + 1;

        fcntl(&self.file, FcntlArg::F_SETLK(&lock(libc::F_RDLCK, &(start..start + count))))?;
        Ok(())
    }

    /// Returns the heartbeats of all other processes.
    pub fn read(&self) -> Heartbeats {
        let mut heartbeats = Heartbeats::new();
        let whole_file = 0..i64::MAX;
        let mut unsearched = vec![whole_file];

        while let Some(range) = unsearched.pop()
            && heartbeats.len() < PROCESSES_MAX
        {
            // The kernel returns any one lock in the range, so both sides of it remain to be searched.
            let Some(found) = self.find_lock(&range) else { continue };
            unsearched.push(range.start..found.l_start);
            unsearched.push(found.l_start.saturating_add(found.l_len)..range.end);

            // A holder in another PID namespace has no ID here.
            let role = Role::ALL.into_iter().find(|role| *role as i64 == found.l_start >> ROLE_SHIFT);
            if let Some(role) = role
                && found.l_pid > 0
            {
                heartbeats.insert(Process { role, pid: found.l_pid }, found.l_len);
            }
        }

        heartbeats
    }

    fn find_lock(&self, range: &Range<i64>) -> Option<libc::flock> {
        if range.is_empty() {
            return None;
        }

        let mut found = lock(libc::F_WRLCK, range);
        fcntl(&self.file, FcntlArg::F_GETLK(&mut found)).ok()?;

        // A length of zero means "to the end of the file", which is no heartbeat.
        (i32::from(found.l_type) == libc::F_RDLCK && found.l_len > 0).then_some(found)
    }
}

fn lock(kind: i32, range: &Range<i64>) -> libc::flock {
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: range.start,
        l_len: range.end - range.start,
        l_pid: 0,
    }
}
