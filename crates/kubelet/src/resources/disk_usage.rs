//! Measures the disk usage of a directory while containers are modifying it.
//!
//! Only one directory is open at a time, and each parent's identity is verified on the way back up. So no symlink,
//! mount or rename can lead out of the tree, and nothing can hide deeper than the maximum path length.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use tokio::time::Instant;

/// Maximum entries tracked in one measurement: pending directories and hard-linked files. Each takes about 50 bytes.
const MEMORY_MAX: usize = 500_000;

/// Maximum duration of one measurement, because the node's other pods wait for it.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The unit of `st_blocks`, regardless of the filesystem's block size.
const BLOCK: u64 = 512;

/// What a measurement counts.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// Allocated bytes.
    Bytes,
    /// Files, directories and links.
    Inodes,
}

impl Unit {
    fn of(self, file: &fs::Metadata) -> u64 {
        match self {
            Self::Bytes => file.blocks().saturating_mul(BLOCK),
            Self::Inodes => 1,
        }
    }
}

/// A memory and time budget shared by several measurements. Whatever exceeds it is not counted, which errs in the pod's
/// favour.
#[derive(Debug)]
pub struct Budget {
    memory: usize,
    until: Instant,
}

impl Budget {
    /// Returns the budget for one pod.
    pub fn whole() -> Self {
        Self { memory: MEMORY_MAX, until: Instant::now() + TIME_MAX }
    }

    fn is_spent(&self) -> bool {
        self.memory == 0 || Instant::now() > self.until
    }
}

/// A directory on the current path.
struct Level {
    id: FileId,
    /// The subdirectories that are still to be measured.
    dirs: Vec<OsString>,
}

#[derive(PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// The running total.
struct Sum<'a> {
    device: u64,
    unit: Unit,
    total: u64,
    /// Inodes of hard-linked files, which count only once.
    linked: HashSet<u64>,
    budget: &'a mut Budget,
}

/// Returns the disk usage of a directory tree, skipping the top-level directories in `except`. A missing
/// directory uses none. Blocking.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn measure(root: &Path, except: &[&str], unit: Unit, budget: &mut Budget) -> io::Result<i64> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut current = match nix::fcntl::open(root, flags, Mode::empty()) {
        Err(Errno::ENOENT) => return Ok(0),
        opened => File::from(opened?),
    };

    let top = current.metadata()?;
    let mut sum = Sum { device: top.dev(), unit, total: unit.of(&top), linked: HashSet::new(), budget };
    let mut level = sum.read(&current)?;
    level.dirs.retain(|name| !except.iter().any(|excluded| name == excluded));

    let mut ancestors: Vec<Level> = Vec::new();
    while !sum.budget.is_spent() {
        if let Some(name) = level.dirs.pop() {
            // Skip a directory that has disappeared, and continue with the others.
            let Ok(child) = openat(current.as_fd(), name.as_os_str(), flags, Mode::empty()).map(File::from) else {
                continue;
            };
            let Ok(child_level) = sum.read(&child) else { continue };

            current = child;
            ancestors.push(std::mem::replace(&mut level, child_level));
        } else {
            let Some(parent) = ancestors.pop() else { break };
            current = openat(current.as_fd(), "..", flags, Mode::empty())?.into();

            // The directory was moved, so its new parent is outside the tree.
            if file_id(&current)? != parent.id {
                break;
            }
            level = parent;
        }
    }

    Ok(i64::try_from(sum.total).unwrap_or(i64::MAX))
}

fn file_id(dir: &File) -> io::Result<FileId> {
    let metadata = dir.metadata()?;
    Ok(FileId { device: metadata.dev(), inode: metadata.ino() })
}

impl Sum<'_> {
    /// Counts a directory's entries and returns its subdirectories for later.
    fn read(&mut self, dir: &File) -> io::Result<Level> {
        let mut level = Level { id: file_id(dir)?, dirs: Vec::new() };

        // This path refers to the open directory, even if it was renamed.
        for entry in fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))? {
            if self.budget.is_spent() {
                break;
            }

            let entry = entry?;
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.dev() != self.device {
                continue;
            }

            if metadata.is_dir() {
                level.dirs.push(entry.file_name());
                self.budget.memory -= 1;
            } else if metadata.nlink() > 1 {
                let is_first_link = self.linked.insert(metadata.ino());
                if !is_first_link {
                    continue;
                }
                self.budget.memory -= 1;
            }

            self.total = self.total.saturating_add(self.unit.of(&metadata));
        }

        Ok(level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file size that every filesystem stores in blocks rather than inline.
    const MIB: usize = 1 << 20;

    #[test]
    fn counts_files_once_and_stays_inside_tree() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        let outside = dir.path().join("outside");
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("large"), vec![1; 8 * MIB]).unwrap();
        fs::write(root.join("a/b/file"), vec![1; MIB]).unwrap();
        fs::write(root.join("a/file"), vec![1; MIB]).unwrap();
        fs::hard_link(root.join("a/file"), root.join("again")).unwrap();
        std::os::unix::fs::symlink(&outside, root.join("out")).unwrap();
        File::create(root.join("sparse")).unwrap().set_len(1 << 40).unwrap();
        let check = |except: &[&str], least: usize| {
            let found = usize::try_from(measure(&root, except, Unit::Bytes, &mut Budget::whole()).unwrap()).unwrap();
            assert!((least * MIB..(least * MIB + MIB / 2)).contains(&found), "{found}, except {except:?}");
        };
        check(&[], 2);
        check(&["a"], 1);
        assert_eq!(measure(&root, &[], Unit::Inodes, &mut Budget::whole()).unwrap(), 7);
        assert_eq!(measure(&dir.path().join("none"), &[], Unit::Bytes, &mut Budget::whole()).unwrap(), 0);
        assert!(measure(&root.join("out"), &[], Unit::Bytes, &mut Budget::whole()).is_err());
    }

    #[test]
    fn measures_arbitrarily_deep_trees() {
        let dir = tempfile::tempdir().unwrap();
        let mut here = File::open(dir.path()).unwrap();
        let name = "n".repeat(255);
        let open = |directory: &File, name: &str, flags: OFlag| {
            File::from(openat(directory.as_fd(), name, flags, Mode::from_bits_truncate(0o600)).unwrap())
        };
        // Go deeper than the maximum path length.
        for _ in 0..20 {
            nix::sys::stat::mkdirat(here.as_fd(), name.as_str(), Mode::S_IRWXU).unwrap();
            here = open(&here, &name, OFlag::O_DIRECTORY);
        }
        let mut file = open(&here, "file", OFlag::O_CREAT | OFlag::O_WRONLY);
        io::Write::write_all(&mut file, &vec![1; MIB]).unwrap();
        assert!(measure(dir.path(), &[], Unit::Bytes, &mut Budget::whole()).unwrap() >= 1 << 20);
        let mut spent = Budget { memory: 3, ..Budget::whole() };
        assert!(measure(dir.path(), &[], Unit::Bytes, &mut spent).unwrap() < 1 << 20);
    }
}
