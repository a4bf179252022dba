//! Sets the SELinux label of a volume's files.
//!
//! A running container can change the volume meanwhile. Each file is therefore opened relative to its directory, and no
//! symlink or mount is followed.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

use rustix::fs::{Dir, Mode, OFlags, ResolveFlags, XattrFlags, getxattr, open, openat, openat2, setxattr};
use rustix::io::Errno;

use super::Context;

const ATTRIBUTE: &str = "security.selinux";

/// Maximum directory depth. Each level holds a file descriptor.
const DEPTH_MAX: usize = 512;

/// The host would stop working if a `local` volume at one of these paths were relabelled.
const SYSTEM_DIRS: &[&str] = &[
    "/",
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/home",
    "/lib",
    "/lib64",
    "/media",
    "/opt",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/srv",
    "/sys",
    "/tmp",
    "/usr",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/sbin",
    "/var",
    "/var/lib",
    "/var/log",
];

/// Labels a file, or a directory with its contents. A filesystem that cannot be labelled is left alone. Blocking.
pub(crate) fn relabel(path: &Path, label: &Context) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    if SYSTEM_DIRS.iter().any(|dir| path == Path::new(dir)) {
        return Err(io::Error::other("it is a system directory; use a subdirectory or a hostPath volume"));
    }

    let value = format!("{label}\0").into_bytes();
    let root = open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    match set_label(&root, &value) {
        // NFS, FUSE and mounts with a `context` option have one fixed label.
        Err(Errno::NOTSUP | Errno::ROFS) => return Ok(()),
        result => result?,
    }

    let mut ancestors = Vec::from_iter(open_directory(&root)?);
    while let Some(dir) = ancestors.last_mut() {
        let Some(entry) = dir.next().transpose()? else {
            ancestors.pop();
            continue;
        };

        if [c".", c".."].contains(&entry.file_name()) {
            continue;
        }

        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = match openat2(dir.fd()?, entry.file_name(), flags, Mode::empty(), ResolveFlags::NO_XDEV) {
            // The file was deleted meanwhile, or is a mount point.
            Err(Errno::NOENT | Errno::XDEV) => continue,
            result => result?,
        };
        set_label(&file, &value)?;

        ancestors.extend(open_directory(&file)?);
        if ancestors.len() > DEPTH_MAX {
            return Err(io::Error::other(format!("its directories are nested more than {DEPTH_MAX} levels deep")));
        }
    }

    Ok(())
}

/// Opens an `O_PATH` descriptor for listing. Returns `None` if it is not a directory or was deleted.
fn open_directory(file: &OwnedFd) -> Result<Option<Dir>, Errno> {
    match openat(file, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOTDIR | Errno::NOENT) => Ok(None),
        result => Dir::new(result?).map(Some),
    }
}

fn set_label(file: &OwnedFd, value: &[u8]) -> Result<(), Errno> {
    // `fsetxattr` rejects an `O_PATH` descriptor. This path leads to the file itself, even if that is a symlink.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());

    // Writing the same label again would dirty every inode at each container start.
    let mut current = vec![0; value.len()];
    if getxattr(&path, ATTRIBUTE, &mut current[..]).is_ok() && current == value {
        return Ok(());
    }

    setxattr(&path, ATTRIBUTE, value, XattrFlags::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_the_volume_but_not_the_targets_of_its_symlinks_as_root() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["volume/a", "outside"] {
            fs::create_dir_all(path(name)).unwrap();
            fs::write(path(name).join("file"), "").unwrap();
        }
        std::os::unix::fs::symlink(path("outside"), path("volume/link")).unwrap();

        let label = "system_u:object_r:tmp_t:s0:c1,c2";
        relabel(&path("volume"), &Context::parse(label).unwrap()).expect("this test needs root");

        let is_labelled = |name: &str| {
            let mut value = [0; 64];
            rustix::fs::lgetxattr(path(name), ATTRIBUTE, &mut value).is_ok() && value.starts_with(label.as_bytes())
        };
        assert_eq!(["volume", "volume/a", "volume/a/file", "volume/link"].map(is_labelled), [true; 4]);
        assert_eq!([".", "outside", "outside/file"].map(is_labelled), [false; 3]);
    }
}
