//! Walks a directory tree that containers may be changing. No symlink is followed, and no mount is entered.

use std::collections::HashSet;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, StatxFlags};
use rustix::io::Errno;

use crate::context;
use crate::entry::{Entry, Kind, Stamp, Time, as_path, join};
use crate::job::Job;

/// Maximum directory depth. Each level holds a file descriptor and a stack frame.
pub(crate) const DEPTH_MAX: usize = 256;

/// Linux's limit on an attribute's value and on the list of names, in bytes.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// The unit of `st_blocks`, on every file system.
const STAT_BLOCK_BYTES: u64 = 512;

/// A change that is this many seconds old has settled. It covers coarse timestamps, and a `write` that has updated the
/// timestamps but is still copying its data.
pub(crate) const SETTLE_SECONDS: i64 = 2;

/// Receives each entry, its directory, and the bytes that it occupies on disk.
pub(crate) type Visit<'a> = dyn FnMut(&Entry, &File, u64) -> io::Result<()> + 'a;

/// Returns a time before which every change has settled, so that any later write changes the file's stamp.
///
/// A write through `mmap` updates timestamps only if its page is clean, so this first writes back all dirty pages.
/// `work` is a directory on the volume's file system.
pub(crate) fn settle(work: &Path) -> io::Result<Time> {
    settle_tree(&File::open(work)?, work)
}

/// Like [`settle`], for a tree that may be read-only. `work` may be on another file system of this machine.
pub(crate) fn settle_tree(root: &File, work: &Path) -> io::Result<Time> {
    let now = file_system_time(work)?;
    rustix::fs::syncfs(root)?;
    Ok(Time { seconds: now.seconds - SETTLE_SECONDS, ..now })
}

/// Returns the timestamp that a change in this directory would get now.
pub(crate) fn file_system_time(directory: &Path) -> io::Result<Time> {
    let probe = tempfile::tempfile_in(directory)?;
    Ok(Stamp::of(&probe.metadata()?).changed)
}

/// Visits a tree. Entries that changed at or after `settled` are marked as recent.
///
/// Returns whether the tree was quiet, with no recent entry and no change during the walk. The entries of a quiet tree
/// are its state at one instant.
pub(crate) fn scan(root: &File, settled: Time, job: &Job, visit: &mut Visit<'_>) -> io::Result<bool> {
    let mut walk = Walk { settled, job, visit, is_quiet: true, buffer: vec![0; ATTRIBUTE_BYTES_MAX] };
    walk.entry(root, OsStr::new("."), Vec::new(), 0)?;
    Ok(walk.is_quiet)
}

/// Returns the bytes that a tree occupies on disk.
///
/// # Errors
/// Fails if the tree cannot be read.
pub fn disk_usage(root: &Path, job: &Job) -> io::Result<u64> {
    let mut total = 0;
    let mut counted_links = HashSet::new();

    scan(&File::open(root)?, Time::default(), job, &mut |entry, _, bytes| {
        let is_first_link = entry.link_group().is_none_or(|group| counted_links.insert(group));
        if is_first_link {
            total += bytes;
        }
        Ok(())
    })?;
    Ok(total)
}

/// Opens a path below a directory. Returns `None` if it is gone or has been replaced by another type of file.
pub(crate) fn open_beneath(dir: &File, path: &Path, flags: OFlags) -> io::Result<Option<File>> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    match rustix::fs::openat2(dir, path, flags, Mode::empty(), ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS) {
        Ok(file) => Ok(Some(file.into())),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Opens a regular file for reading, unless it is gone.
///
/// A container could replace it with a device node, and opening a device can have side effects on the host. The type is
/// therefore checked on a handle that does not open the file.
pub(crate) fn open_file(dir: &File, path: &Path) -> io::Result<Option<File>> {
    match open_beneath(dir, path, OFlags::PATH)? {
        Some(handle) if handle.metadata()?.is_file() => File::open(proc_path(&handle)).map(Some),
        _ => Ok(None),
    }
}

/// Returns a path to an open file, which stays valid if the file is renamed.
pub(crate) fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns a file's current number of hard links. Follows a symlink, so it also accepts a [`proc_path`].
///
/// A FUSE file system such as mergerfs caches the attributes of each name separately. A plain `stat` there misses a
/// link that was just added or removed under another name.
pub(crate) fn link_count(path: &Path) -> io::Result<u32> {
    Ok(rustix::fs::statx(CWD, path, AtFlags::STATX_FORCE_SYNC, StatxFlags::NLINK)?.stx_nlink)
}

/// Returns the names in a directory, sorted bytewise.
pub(crate) fn names(dir: &File) -> io::Result<Vec<CString>> {
    let listed = Dir::read_from(dir)?.map(|entry| Ok(entry?.file_name().to_owned()));
    let mut names = listed.collect::<io::Result<Vec<CString>>>()?;
    names.retain(|name| !matches!(name.to_bytes(), b"." | b".."));

    names.sort_unstable();
    // A concurrent rename can make a name appear twice.
    names.dedup();
    Ok(names)
}

/// Returns the names of the extended attributes that are copied.
pub(crate) fn attribute_names(list: &[u8]) -> Vec<String> {
    let names = list.split(|byte| *byte == 0).filter_map(|name| str::from_utf8(name).ok());
    names.filter(|name| is_copied_attribute(name)).map(str::to_owned).collect()
}

/// An SELinux label belongs to the host, and a volume's identity belongs to one directory. NFSv4 lists ACL attributes for
/// every file, which it cannot remove and other file systems reject.
pub(crate) fn is_copied_attribute(name: &str) -> bool {
    !matches!(name, "" | "security.selinux" | crate::identity::ATTRIBUTE) && !name.starts_with("system.nfs4_")
}

struct Walk<'a, 'v> {
    settled: Time,
    job: &'a Job,
    visit: &'a mut Visit<'v>,
    is_quiet: bool,
    buffer: Vec<u8>,
}

impl Walk<'_, '_> {
    /// Visits one entry and, if it is a directory, everything below it.
    fn entry(&mut self, parent: &File, name: &OsStr, path: Vec<u8>, depth: usize) -> io::Result<()> {
        self.job.check()?;

        let (entry, bytes) = match self.read(parent, name, path.clone()) {
            Ok(Some(read)) => read,
            Ok(None) => return Ok(()),
            // The entry was removed, or a symlink was replaced.
            Err(Errno::NOENT | Errno::INVAL | Errno::NODATA) => {
                self.is_quiet = false;
                return Ok(());
            }
            Err(error) => return Err(context(error.into(), format_args!("{:?}", as_path(&path)))),
        };

        self.is_quiet &= !entry.is_recent;
        (self.visit)(&entry, parent, bytes)?;
        if entry.kind == Kind::Directory { self.children(parent, name, &entry, depth) } else { Ok(()) }
    }

    fn children(&mut self, parent: &File, name: &OsStr, entry: &Entry, depth: usize) -> io::Result<()> {
        if depth >= DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }

        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let dir = match rustix::fs::openat2(parent, name, flags, Mode::empty(), resolve) {
            Ok(dir) => File::from(dir),
            // It is a mount point.
            Err(Errno::XDEV) => return Ok(()),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                self.is_quiet = false;
                return Ok(());
            }
            Err(error) => return Err(context(error.into(), format_args!("{:?}", entry.path()))),
        };

        for child in names(&dir)? {
            let name = child.to_bytes();
            self.entry(&dir, OsStr::from_bytes(name), join(&entry.path, name), depth + 1)?;
        }

        let stamp = Stamp::of(&dir.metadata()?);
        self.is_quiet &= stamp.comparable(&entry.path) == entry.stamp.comparable(&entry.path);
        Ok(())
    }

    /// Returns an entry and the bytes that it occupies on disk, or `None` if its type is not copied.
    fn read(&mut self, parent: &File, name: &OsStr, path: Vec<u8>) -> rustix::io::Result<Option<(Entry, u64)>> {
        // The attributes are read first, so that the stamp shows any change to them.
        let attributes = self.attributes(&proc_path(parent).join(name))?;
        let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;

        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Kind::File,
            FileType::Directory => Kind::Directory,
            FileType::Symlink => Kind::Symlink(rustix::fs::readlinkat(parent, name, Vec::new())?.into_bytes()),
            FileType::Fifo => Kind::Fifo,
            FileType::CharacterDevice => Kind::CharDevice(stat.st_rdev),
            FileType::BlockDevice => Kind::BlockDevice(stat.st_rdev),
            FileType::Socket | FileType::Unknown => return Ok(None),
        };

        let (stamp, links) = stamp_and_links(&stat);
        let mode = stat.st_mode & 0o7777;
        // Mesh updates the identity of a live volume, which changes only the ctime of its root.
        let changed = if path.is_empty() { stamp.changed.min(stamp.modified) } else { stamp.changed };
        let is_recent = changed >= self.settled;
        let entry = Entry { path, kind, mode, uid: stat.st_uid, gid: stat.st_gid, links, stamp, attributes, is_recent };
        Ok(Some((entry, stat.st_blocks as u64 * STAT_BLOCK_BYTES)))
    }

    fn attributes(&mut self, path: &Path) -> rustix::io::Result<Vec<(String, Vec<u8>)>> {
        // Asking for the size first spares the kernel a large allocation for the many files without attributes.
        if matches!(rustix::fs::llistxattr_query(path), Ok(0) | Err(Errno::NOTSUP)) {
            return Ok(Vec::new());
        }

        let length = rustix::fs::llistxattr(path, &mut self.buffer[..])?;
        let mut names = attribute_names(&self.buffer[..length]);
        names.sort_unstable();

        let mut attributes = Vec::new();
        for name in names {
            let length = rustix::fs::lgetxattr(path, &name, &mut self.buffer[..])?;
            attributes.push((name, self.buffer[..length].to_vec()));
        }
        Ok(attributes)
    }
}

#[allow(clippy::unnecessary_cast, reason = "the types of these fields depend on the architecture")]
fn stamp_and_links(stat: &Stat) -> (Stamp, u64) {
    let stamp = Stamp {
        device: stat.st_dev as u64,
        inode: stat.st_ino as u64,
        size: stat.st_size as u64,
        modified: Time { seconds: stat.st_mtime as i64, nanos: stat.st_mtime_nsec as u32 },
        changed: Time { seconds: stat.st_ctime as i64, nanos: stat.st_ctime_nsec as u32 },
    };
    (stamp, stat.st_nlink as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nfs4_acls_are_neither_copied_nor_removed() {
        let names = attribute_names(b"system.nfs4_acl\0system.nfs4_dacl\0system.posix_acl_access\0user.a\0");
        assert_eq!(names, ["system.posix_acl_access", "user.a"]);
    }
}
