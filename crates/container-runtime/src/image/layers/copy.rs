//! Copies a directory out of an image's layers, with its owners, modes, times, hard links and extended attributes.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

use super::{lookup, open, resolve};

/// The kernel's maximum size of an extended attribute, and of a file's list of them.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Copies the file or directory at `path` in the image to `target`, which must not exist. Returns false if the image
/// has no such path. Blocking.
pub(crate) fn copy(layers: &[PathBuf], path: &Path, target: &Path) -> io::Result<bool> {
    let layers: Vec<File> = layers.iter().filter_map(|layer| File::open(layer).ok()).collect();
    let Some(root) = resolve(&layers, path) else { return Ok(false) };

    let mut pending = vec![(root, target.to_owned())];
    let mut hard_links = HashMap::new();
    let mut directories = Vec::new();

    while let Some((path, target)) = pending.pop() {
        // A higher layer has deleted the entry.
        let Some((layer, metadata)) = lookup(&layers, &path) else { continue };

        if metadata.is_file()
            && metadata.nlink() > 1
            && let Some(earlier) = hard_links.insert((metadata.dev(), metadata.ino()), target.clone())
        {
            fs::hard_link(earlier, &target)?;
            continue;
        }

        // `lookup` has shown that no parent is a symlink, and layers do not change.
        copy_entry(&path_of(layer).join(&path), &metadata, &target)?;

        if metadata.is_dir() {
            pending.extend(names(&layers, &path)?.iter().map(|name| (path.join(name), target.join(name))));
            directories.push((target, metadata));
        } else {
            copy_times(&metadata, &target)?;
        }
    }

    // Creating an entry changes the time of its directory.
    for (target, metadata) in directories {
        copy_times(&metadata, &target)?;
    }

    Ok(true)
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the names that any layer has in a directory.
fn names(layers: &[File], path: &Path) -> io::Result<BTreeSet<OsString>> {
    let mut names = BTreeSet::new();
    for dir in layers.iter().filter_map(|layer| open(layer, path, OFlag::O_DIRECTORY)) {
        for entry in fs::read_dir(path_of(&dir))? {
            names.insert(entry?.file_name());
        }
    }

    Ok(names)
}

/// Copies one entry with its owner, permissions and extended attributes. A directory is created empty.
fn copy_entry(source: &Path, metadata: &Metadata, target: &Path) -> io::Result<()> {
    match FileType::from_raw_mode(metadata.mode()) {
        FileType::Directory => fs::create_dir(target)?,
        FileType::RegularFile => _ = io::copy(&mut File::open(source)?, &mut File::create_new(target)?)?,
        FileType::Symlink => symlink(fs::read_link(source)?, target)?,
        special => rustix::fs::mknodat(CWD, target, special, Mode::empty(), metadata.rdev())?,
    }

    // The owner comes first, because changing it clears setuid bits and file capabilities.
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    if metadata.is_symlink() {
        return Ok(());
    }

    fs::set_permissions(target, metadata.permissions())?;
    match copy_attributes(source, target) {
        Ok(()) | Err(Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Copies a file's extended attributes.
fn copy_attributes(source: &Path, target: &Path) -> Result<(), Errno> {
    let mut names = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::llistxattr(source, &mut names[..])?;

    for name in names[..length].split(|byte| *byte == 0) {
        // These belong to the host, not to the image.
        if name.is_empty()
            || name == b"security.selinux"
            || name.starts_with(b"trusted.")
            || name.starts_with(b"user.overlay.")
        {
            continue;
        }

        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::lgetxattr(source, name, &mut value[..])?;
        rustix::fs::lsetxattr(target, name, &value[..length], XattrFlags::empty())?;
    }

    Ok(())
}

fn copy_times(metadata: &Metadata, target: &Path) -> io::Result<()> {
    let time = Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, target, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::image::layers::tests::make;

    #[test]
    fn copies_the_merged_directory_as_root() {
        let dir = tempfile::tempdir().unwrap();
        let [top, bottom, target] = ["top", "bottom", "target"].map(|name| dir.path().join(name));
        for entry in ["alias->/data", "data/file=new", "data/deleted!", "data/opaque", "data/link->../../bottom"] {
            make(&top, entry);
        }
        for entry in ["data/file=old", "data/deleted=x", "data/opaque/hidden=x", "data/sub/lower=x"] {
            make(&bottom, entry);
        }

        let file = top.join("data/file");
        fs::hard_link(&file, top.join("data/twin")).unwrap();
        lchown(&file, Some(5), Some(6)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o4750)).unwrap();

        let layers = [top, bottom];
        assert!(!copy(&layers, Path::new("/data/link"), &target).unwrap(), "symlinks stay inside the image");
        assert!(copy(&layers, Path::new("/alias"), &target).unwrap());

        let exists = |name| target.join(name).exists();
        assert_eq!(["sub/lower", "opaque", "opaque/hidden", "deleted"].map(exists), [true, true, false, false]);
        assert_eq!(fs::read_to_string(target.join("file")).unwrap(), "new");
        assert!(target.join("link").is_symlink());

        let copied = fs::metadata(target.join("file")).unwrap();
        assert_eq!([copied.uid(), copied.gid(), copied.mode() & 0o7777], [5, 6, 0o4750]);
        assert_eq!(copied.nlink(), 2);
        assert_eq!(copied.modified().unwrap(), fs::metadata(file).unwrap().modified().unwrap());
    }
}
