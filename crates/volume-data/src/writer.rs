//! Makes a directory equal to a sequence of entries, for restores and moves.
//!
//! The entries are not trusted. Each is created in a directory that this module opened without following symlinks, so
//! nothing outside the root can be reached.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, lchown};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};

use crate::entry::{Entry, Kind, as_path};
use crate::scan::{DEPTH_MAX, attribute_names, names, open_beneath, proc_path};
use crate::{context, space, volume_dir};

/// A run of this many zero bytes in a new file becomes a hole.
const HOLE_BYTES: usize = 64 << 10;

/// Writes a tree, and removes whatever else its directory holds.
pub(crate) struct TreeWriter {
    root: File,
    /// The directories from the root to the latest entry.
    open: Vec<OpenDirectory>,
}

struct OpenDirectory {
    file: File,
    entry: Entry,
    children: HashSet<Vec<u8>>,
}

/// A regular file whose content is being written.
pub(crate) struct OpenFile {
    pub(crate) file: File,
    /// The length of the earlier content that was kept.
    pub(crate) kept: u64,
    entry: Entry,
}

impl TreeWriter {
    /// Starts writing into an existing directory. `entry` is the tree's root.
    pub(crate) fn new(root: &Path, entry: Entry) -> io::Result<Self> {
        if !entry.path.is_empty() || entry.kind != Kind::Directory {
            return Err(io::Error::other("the tree does not start with its root directory"));
        }
        let root = File::open(root)?;
        Ok(Self { open: vec![OpenDirectory { file: root.try_clone()?, entry, children: HashSet::new() }], root })
    }

    /// Keeps an existing file as it is.
    pub(crate) fn keep(&mut self, path: &[u8]) -> io::Result<()> {
        self.locate(path).map(drop)
    }

    /// Creates anything except a regular file.
    pub(crate) fn create(&mut self, entry: Entry) -> io::Result<()> {
        let (dir, name) = self.locate(&entry.path)?;
        let (path, private) = (proc_path(dir).join(name), Mode::RUSR | Mode::WUSR);
        let is_kept = entry.kind == Kind::Directory && fs::symlink_metadata(&path).is_ok_and(|old| old.is_dir());
        if !is_kept {
            volume_dir::remove(&path)?;
        }
        match &entry.kind {
            Kind::Directory => {
                if !is_kept {
                    rustix::fs::mkdirat(dir, name, Mode::RWXU)?;
                }
                let file = open_beneath(dir, Path::new(name), OFlags::DIRECTORY)?.ok_or(io::ErrorKind::NotFound)?;
                if self.open.len() >= DEPTH_MAX {
                    return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
                }
                self.open.push(OpenDirectory { file, entry, children: HashSet::new() });
                return Ok(());
            }
            Kind::Symlink(target) => rustix::fs::symlinkat(as_path(target), dir, name)?,
            Kind::Fifo => rustix::fs::mknodat(dir, name, FileType::Fifo, private, 0)?,
            Kind::CharDevice(device) => rustix::fs::mknodat(dir, name, FileType::CharacterDevice, private, *device)?,
            Kind::BlockDevice(device) => rustix::fs::mknodat(dir, name, FileType::BlockDevice, private, *device)?,
            Kind::File => return Err(io::Error::other("a regular file has no content")),
        }
        lchown(&path, Some(entry.uid), Some(entry.gid))?;
        // chmod follows a symlink, and symlinks have no mode.
        if !matches!(entry.kind, Kind::Symlink(_)) {
            rustix::fs::chmod(&path, Mode::from_raw_mode(entry.mode))?;
        }
        Ok(rustix::fs::utimensat(CWD, &path, &times(&entry), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Creates a hard link to an earlier entry.
    pub(crate) fn link(&mut self, path: &[u8], to: &[u8]) -> io::Result<()> {
        let (to_parent, to_name) = split(to)?;
        let to_dir = open_beneath(&self.root, &Path::new(".").join(as_path(to_parent)), OFlags::DIRECTORY)?;
        let to_dir =
            to_dir.ok_or_else(|| io::Error::other(format!("a hard link's target {:?} is missing", as_path(to))))?;
        let (dir, name) = self.locate(path)?;
        volume_dir::remove(&proc_path(dir).join(name))?;
        Ok(rustix::fs::linkat(&to_dir, to_name, dir, name, AtFlags::empty())?)
    }

    /// Opens a regular file with the entry's size. With `keeps_content`, an existing file is updated in place.
    pub(crate) fn file(&mut self, entry: Entry, keeps_content: bool) -> io::Result<OpenFile> {
        let (dir, name) = self.locate(&entry.path)?;
        let path = proc_path(dir).join(name);
        // Updating a file that has other names would change those too.
        let old = fs::symlink_metadata(&path).ok().filter(|old| keeps_content && old.is_file() && old.nlink() == 1);
        if old.is_none() {
            volume_dir::remove(&path)?;
        }
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)?);
        file.set_len(entry.stamp.size)?;
        Ok(OpenFile { file, kept: old.map_or(0, |old| old.len().min(entry.stamp.size)), entry })
    }

    /// Completes the tree and syncs it to disk.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        while let Some(dir) = self.open.pop() {
            dir.close()?;
        }
        Ok(rustix::fs::syncfs(&self.root)?)
    }

    /// Closes the directories that are complete, and returns the parent and the name of an entry.
    fn locate<'a>(&mut self, path: &'a [u8]) -> io::Result<(&File, &'a OsStr)> {
        let (parent, name) = split(path)?;
        while let Some(dir) = self.open.pop_if(|dir| !dir.entry.path.is_empty() && dir.entry.path != parent) {
            dir.close()?;
        }
        let dir = self.open.last_mut().filter(|dir| dir.entry.path == parent);
        let dir =
            dir.ok_or_else(|| io::Error::other(format!("{:?} is not inside the preceding directory", as_path(path))))?;
        if !dir.children.insert(name.as_bytes().to_vec()) {
            return Err(io::Error::other(format!("{:?} is listed twice", as_path(path))));
        }
        Ok((&dir.file, name))
    }
}

impl OpenDirectory {
    fn close(mut self) -> io::Result<()> {
        for name in names(&self.file)? {
            if !self.children.remove(name.to_bytes()) {
                volume_dir::remove(&proc_path(&self.file).join(as_path(name.to_bytes())))?;
            }
        }
        match self.children.iter().next() {
            Some(name) => Err(io::Error::other(format!(
                "{:?} was copied earlier, but is gone",
                self.entry.path().join(as_path(name))
            ))),
            None => set_metadata(&self.file, &self.entry),
        }
    }
}

impl OpenFile {
    /// Writes part of the content.
    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset.saturating_add(bytes.len() as u64) > self.entry.stamp.size {
            return Err(io::Error::other(format!("{:?} has more content than its size", self.entry.path())));
        }
        space::ensure(&self.file, bytes.len() as u64)?;
        for (part, at) in bytes.chunks(HOLE_BYTES).zip((offset..).step_by(HOLE_BYTES)) {
            if at < self.kept || !is_zero(part) {
                self.file.write_all_at(part, at)?;
            }
        }
        Ok(())
    }

    pub(crate) fn close(self) -> io::Result<()> {
        set_metadata(&self.file, &self.entry)
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(4096).all(|part| part == &[0; 4096][..part.len()])
}

/// Splits a path into its parent and a name that stays within the parent.
fn split(path: &[u8]) -> io::Result<(&[u8], &OsStr)> {
    let (parent, name) =
        path.iter().rposition(|byte| *byte == b'/').map_or((&[][..], path), |at| (&path[..at], &path[at + 1..]));
    match name {
        b"" | b"." | b".." => Err(io::Error::other(format!("{:?} is not a valid path", as_path(path)))),
        name => Ok((parent, OsStr::from_bytes(name))),
    }
}

/// Sets the owner first, because that clears the setuid bit and file capabilities.
fn set_metadata(file: &File, entry: &Entry) -> io::Result<()> {
    let set = || -> io::Result<()> {
        std::os::unix::fs::fchown(file, Some(entry.uid), Some(entry.gid))?;
        // The file may have attributes from an earlier pass, or an ACL inherited from its directory.
        let mut list = vec![0; rustix::fs::flistxattr_query(file).unwrap_or(0)];
        if !list.is_empty() {
            rustix::fs::flistxattr(file, &mut list[..])?;
            attribute_names(&list).iter().try_for_each(|name| rustix::fs::fremovexattr(file, name))?;
        }
        for (name, value) in &entry.attributes {
            let set = rustix::fs::fsetxattr(file, name, value, XattrFlags::empty());
            set.map_err(|error| context(error.into(), format_args!("setting the extended attribute {name}")))?;
        }
        rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode))?;
        Ok(rustix::fs::futimens(file, &times(entry))?)
    };
    set().map_err(|error| context(error, format_args!("{:?}", entry.path())))
}

fn times(entry: &Entry) -> Timestamps {
    let time = Timespec { tv_sec: entry.stamp.modified.0, tv_nsec: entry.stamp.modified.1.into() };
    Timestamps { last_access: time, last_modification: time }
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::testing::{describe, entry};

    #[test]
    fn no_sequence_of_entries_reaches_outside_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
        fs::create_dir_all(&outside).unwrap();
        fs::write(outside.join("secret"), "secret").unwrap();
        fs::create_dir(&root).unwrap();
        let (before, absolute) = (describe(&outside), outside.join("secret").display().to_string());
        let paths = [
            "a",
            "b",
            "a/secret",
            "a/new",
            "b/a",
            "..",
            "../outside/secret",
            "a/../../outside/new",
            &absolute,
            "",
            "a/.",
        ];
        let targets = ["../outside", "../outside/secret", &absolute, ".."];
        for seed in 0..3000 {
            let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
            let mut writer = TreeWriter::new(&root, entry("", Kind::Directory)).unwrap();
            for _ in 0..6 {
                let (path, other) = (*paths.choose(&mut rng).unwrap(), *paths.choose(&mut rng).unwrap());
                // Errors are expected. Only the effects matter.
                let _ = match rng.random_range(0..5) {
                    0 => writer.create(entry(path, Kind::Directory)),
                    1 => {
                        writer.create(entry(path, Kind::Symlink(targets.choose(&mut rng).unwrap().as_bytes().to_vec())))
                    }
                    2 => writer.link(path.as_bytes(), other.as_bytes()),
                    3 => writer.keep(path.as_bytes()),
                    _ => writer.file(entry(path, Kind::File), rng.random()).and_then(OpenFile::close),
                };
            }
            while let Some(dir) = writer.open.pop() {
                let _ = dir.close();
            }
            assert_eq!(describe(&outside), before, "seed {seed}");
        }
    }
}
