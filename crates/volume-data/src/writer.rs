//! Makes a directory equal to a sequence of entries, for restores and moves.
//!
//! The entries are not trusted. Each is created in a directory that this module opened without following symlinks, so
//! nothing outside the root can be reached.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, lchown};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};

use crate::entry::{Entry, Kind, as_path};
use crate::scan::{DEPTH_MAX, attribute_names, is_copied_attribute, link_count, names, open_beneath, proc_path};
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
        let directory = OpenDirectory { file: root.try_clone()?, entry, children: HashSet::new() };
        Ok(Self { root, open: vec![directory] })
    }

    /// Keeps an existing file as it is.
    pub(crate) fn keep(&mut self, path: &[u8]) -> io::Result<()> {
        self.locate(path).map(drop)
    }

    /// Creates anything except a regular file.
    pub(crate) fn create(&mut self, entry: Entry) -> io::Result<()> {
        if entry.kind == Kind::Directory { self.create_directory(entry) } else { self.create_special(&entry) }
    }

    /// Creates a directory unless it exists, and opens it for its children. Its metadata is set when it is closed.
    fn create_directory(&mut self, entry: Entry) -> io::Result<()> {
        let (dir, name) = self.locate(&entry.path)?;
        let path = proc_path(dir).join(name);

        let exists = fs::symlink_metadata(&path).is_ok_and(|old| old.is_dir());
        if !exists {
            volume_dir::remove(&path)?;
            rustix::fs::mkdirat(dir, name, Mode::RWXU)?;
        }

        let file = open_beneath(dir, Path::new(name), OFlags::DIRECTORY)?.ok_or(io::ErrorKind::NotFound)?;
        if self.open.len() >= DEPTH_MAX {
            return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
        }
        self.open.push(OpenDirectory { file, entry, children: HashSet::new() });
        Ok(())
    }

    /// Creates a symlink, a FIFO or a device.
    fn create_special(&mut self, entry: &Entry) -> io::Result<()> {
        let (dir, name) = self.locate(&entry.path)?;
        let path = proc_path(dir).join(name);
        volume_dir::remove(&path)?;

        let private = Mode::RUSR | Mode::WUSR;
        match &entry.kind {
            Kind::Symlink(target) => rustix::fs::symlinkat(as_path(target), dir, name)?,
            Kind::Fifo => rustix::fs::mknodat(dir, name, FileType::Fifo, private, 0)?,
            Kind::CharDevice(device) => rustix::fs::mknodat(dir, name, FileType::CharacterDevice, private, *device)?,
            Kind::BlockDevice(device) => rustix::fs::mknodat(dir, name, FileType::BlockDevice, private, *device)?,
            Kind::File => return Err(io::Error::other("a regular file has no content")),
            Kind::Directory => unreachable!("`create` handles directories"),
        }

        lchown(&path, Some(entry.uid), Some(entry.gid))?;
        // chmod follows a symlink, and symlinks have no mode.
        if !matches!(entry.kind, Kind::Symlink(_)) {
            rustix::fs::chmod(&path, Mode::from_raw_mode(entry.mode))?;
        }
        Ok(rustix::fs::utimensat(CWD, &path, &times(entry), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Creates a hard link to an earlier entry.
    pub(crate) fn link(&mut self, path: &[u8], to: &[u8]) -> io::Result<()> {
        let (to_parent, to_name) = split(to)?;
        let to_dir = open_beneath(&self.root, &Path::new(".").join(as_path(to_parent)), OFlags::DIRECTORY)?;
        let Some(to_dir) = to_dir else {
            return Err(io::Error::other(format!("a hard link's target {:?} is missing", as_path(to))));
        };

        self.link_to(path, &to_dir, to_name)
    }

    /// Creates a hard link to a file of any directory.
    pub(crate) fn link_to(&mut self, path: &[u8], to_dir: &File, to_name: &OsStr) -> io::Result<()> {
        let (dir, name) = self.locate(path)?;

        // Linking again would change the file's stamp, and make a comparison read the file again.
        let inode = |dir, name| rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).map(|stat| stat.st_ino);
        if inode(dir, name) == Ok(inode(to_dir, to_name)?) {
            return Ok(());
        }

        volume_dir::remove(&proc_path(dir).join(name))?;
        Ok(rustix::fs::linkat(to_dir, to_name, dir, name, AtFlags::empty())?)
    }

    /// Opens a regular file with the entry's size. With `keeps_content`, an existing file is updated in place.
    pub(crate) fn file(&mut self, entry: Entry, keeps_content: bool) -> io::Result<OpenFile> {
        let (dir, name) = self.locate(&entry.path)?;
        let path = proc_path(dir).join(name);

        // Updating a file that has other names would change those too.
        let kept = match fs::symlink_metadata(&path) {
            Ok(old) if keeps_content && old.is_file() && link_count(&path)? == 1 => old.len().min(entry.stamp.size),
            _ => {
                volume_dir::remove(&path)?;
                0
            }
        };

        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR)?);
        file.set_len(entry.stamp.size)?;
        Ok(OpenFile { file, kept, entry })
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

        // The root, whose path is empty, stays open until the end.
        while let Some(dir) = self.open.pop_if(|dir| !dir.entry.path.is_empty() && dir.entry.path != parent) {
            dir.close()?;
        }

        let dir = match self.open.last_mut() {
            Some(dir) if dir.entry.path == parent => dir,
            _ => return Err(io::Error::other(format!("{:?} is not inside the preceding directory", as_path(path)))),
        };
        if !dir.children.insert(name.as_bytes().to_vec()) {
            return Err(io::Error::other(format!("{:?} is listed twice", as_path(path))));
        }
        Ok((&dir.file, name))
    }
}

impl OpenDirectory {
    /// Removes the files that the tree does not list, checks that all others exist, and sets the metadata.
    fn close(mut self) -> io::Result<()> {
        for name in names(&self.file)? {
            let is_listed = self.children.remove(name.to_bytes());
            if !is_listed {
                volume_dir::remove(&proc_path(&self.file).join(as_path(name.to_bytes())))?;
            }
        }

        if let Some(missing) = self.children.iter().next() {
            let path = self.entry.path().join(as_path(missing));
            return Err(io::Error::other(format!("{path:?} was copied earlier, but is gone")));
        }

        set_metadata(&self.file, &self.entry)
    }
}

impl OpenFile {
    /// Writes part of the content.
    pub(crate) fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset.saturating_add(bytes.len() as u64) > self.entry.stamp.size {
            return Err(io::Error::other(format!("{:?} has more content than its size", self.entry.path())));
        }

        space::ensure(&self.file, bytes.len() as u64)?;
        for (index, part) in bytes.chunks(HOLE_BYTES).enumerate() {
            let part_offset = offset + (index * HOLE_BYTES) as u64;
            let replaces_content = part_offset < self.kept;
            if replaces_content || !is_zero(part) {
                self.file.write_all_at(part, part_offset)?;
            }
        }
        Ok(())
    }

    pub(crate) fn close(self) -> io::Result<()> {
        set_metadata(&self.file, &self.entry)
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|part| part == &ZEROS[..part.len()])
}

/// Splits a path into its parent and a name that stays within the parent.
pub(crate) fn split(path: &[u8]) -> io::Result<(&[u8], &OsStr)> {
    let (parent, name) = match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[][..], path),
    };

    match name {
        b"" | b"." | b".." => Err(io::Error::other(format!("{:?} is not a valid path", as_path(path)))),
        name => Ok((parent, OsStr::from_bytes(name))),
    }
}

/// Sets the owner first, because that clears the setuid bit and file capabilities.
pub(crate) fn set_metadata(file: &File, entry: &Entry) -> io::Result<()> {
    let set = || -> io::Result<()> {
        std::os::unix::fs::fchown(file, Some(entry.uid), Some(entry.gid))?;
        replace_attributes(file, &entry.attributes)?;
        rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode))?;
        Ok(rustix::fs::futimens(file, &times(entry))?)
    };
    set().map_err(|error| context(error, format_args!("{:?}", entry.path())))
}

fn replace_attributes(file: &File, attributes: &[(String, Vec<u8>)]) -> io::Result<()> {
    // The file may have attributes from an earlier pass, or an ACL inherited from its directory.
    let mut list = vec![0; rustix::fs::flistxattr_query(file).unwrap_or(0)];
    if !list.is_empty() {
        rustix::fs::flistxattr(file, &mut list[..])?;
        for name in attribute_names(&list) {
            rustix::fs::fremovexattr(file, &name)?;
        }
    }

    for (name, value) in attributes.iter().filter(|(name, _)| is_copied_attribute(name)) {
        rustix::fs::fsetxattr(file, name, value, XattrFlags::empty())
            .map_err(|error| context(error.into(), format_args!("setting the extended attribute {name}")))?;
    }
    Ok(())
}

fn times(entry: &Entry) -> Timestamps {
    let modified = entry.stamp.modified;
    let time = Timespec { tv_sec: modified.seconds, tv_nsec: modified.nanos.into() };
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
        let root = dir.path().join("root");
        let outside = dir.path().join("outside");
        fs::create_dir_all(&outside).unwrap();
        fs::write(outside.join("secret"), "secret").unwrap();
        fs::create_dir(&root).unwrap();
        let before = describe(&outside);
        let absolute = outside.join("secret").display().to_string();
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
                let path = *paths.choose(&mut rng).unwrap();
                let other = *paths.choose(&mut rng).unwrap();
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
