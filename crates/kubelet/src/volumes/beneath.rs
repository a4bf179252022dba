//! Safe path resolution inside directories that containers can write to, so that no symlink leads outside. See
//! `openat2(2)`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, mkdirat};

/// Maximum number of path components. The kernel's path length limit allows no more.
const DEPTH_MAX: usize = 2048;

/// Opens a relative path under `root` with `O_PATH`, so that the caller cannot be redirected afterwards. Missing
/// directories are created with the mode of `root`. Symlinks are followed only while they stay under `root`.
///
/// # Errors
/// Fails with `EXDEV` if the path escapes `root`, or with another I/O error.
pub fn open_or_create(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    let parts: Vec<_> = path.components().take(DEPTH_MAX).collect();
    if !parts.iter().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(io::Error::other(format!("{}: subpath must be relative and without '..'", path.display())));
    }
    let top = fs::OpenOptions::new().read(true).custom_flags((OFlag::O_PATH | OFlag::O_DIRECTORY).bits()).open(root)?;
    let mode = top.metadata()?.permissions().mode() & 0o7777;
    let mut found: OwnedFd = top.try_clone()?.into();
    let mut so_far = std::path::PathBuf::new();
    for part in parts {
        let above = so_far.clone();
        so_far.push(part);
        match open(&top, &so_far) {
            Ok(there) => {
                found = there;
                continue;
            }
            Err(Errno::ENOENT) => {}
            Err(error) => return Err(error.into()),
        }
        let dir = if above.as_os_str().is_empty() { top.try_clone()?.into() } else { open(&top, &above)? };
        match mkdirat(dir.as_fd(), part.as_os_str(), Mode::from_bits_truncate(mode)) {
            Ok(()) => {
                let made = open_to_change(&top, &so_far)?;
                nix::sys::stat::fchmod(made.as_fd(), Mode::from_bits_truncate(mode))?;
            }
            Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
        found = open(&top, &so_far)?;
    }
    Ok(found)
}

/// Opens a file under `root` for reading.
///
/// # Errors
/// Fails if the file does not exist, or with `EXDEV` if the path escapes `root`.
pub fn open_file(root: &Path, path: &Path) -> io::Result<File> {
    let how = OpenHow::new().flags(OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK);
    let how = how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    Ok(openat2(File::open(root)?.as_fd(), path, how)?.into())
}

/// Reads a file, resolving its path and any symlinks as if `root` were `/`.
///
/// # Errors
/// Fails if the file is missing, is not a regular file, or is larger than `bytes_max`.
pub fn read_within(root: &Path, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let how = OpenHow::new().flags(OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK | OFlag::O_NOCTTY);
    let how = how.resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let file = File::from(openat2(File::open(root)?.as_fd(), path, how)?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    let most = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    if file.take(most.saturating_add(1)).read_to_end(&mut bytes)? > bytes_max {
        return Err(io::Error::other(format!("the file is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

fn open(top: &File, path: &Path) -> Result<OwnedFd, Errno> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC);
    openat2(top.as_fd(), path, how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS))
}

fn open_to_change(top: &File, path: &Path) -> Result<OwnedFd, Errno> {
    let how = OpenHow::new().flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC);
    openat2(top.as_fd(), path, how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn creates_dirs_and_rejects_escaping_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
        std::fs::create_dir(&root).unwrap();
        std::fs::create_dir(&outside).unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o750)).unwrap();
        let made = File::from(open_or_create(&root, Path::new("a/b")).unwrap()).metadata().unwrap();
        let again = File::from(open_or_create(&root, Path::new("a/b")).unwrap()).metadata().unwrap();
        assert_eq!((made.ino(), made.permissions().mode() & 0o7777), (again.ino(), 0o750));
        assert!(root.join("a/b").is_dir());
        std::os::unix::fs::symlink(&outside, root.join("out")).unwrap();
        std::os::unix::fs::symlink("a", root.join("within")).unwrap();
        open_or_create(&root, Path::new("within/c")).unwrap();
        assert!(root.join("a/c").is_dir());
        assert!(open_or_create(&root, Path::new("out/d")).is_err());
        assert!(open_or_create(&root, Path::new("../d")).is_err());
        assert!(std::fs::read_dir(&outside).unwrap().next().is_none());
    }

    #[test]
    fn resolves_symlinks_inside_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        std::fs::create_dir_all(root.join("etc")).unwrap();
        std::fs::write(dir.path().join("secret"), "outside").unwrap();
        std::fs::write(root.join("secret"), "inside").unwrap();
        std::os::unix::fs::symlink("../../secret", root.join("etc/up")).unwrap();
        std::os::unix::fs::symlink("/secret", root.join("whole")).unwrap();
        std::os::unix::fs::symlink("/proc/self/environ", root.join("own")).unwrap();
        nix::unistd::mkfifo(&root.join("pipe"), Mode::S_IRWXU).unwrap();
        let read = |path: &str| read_within(&root, Path::new(path), 6);
        for path in ["secret", "/secret", "etc/up", "whole", "etc/../../secret"] {
            assert_eq!(read(path).unwrap(), b"inside", "{path}");
        }
        assert_eq!(read("none").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(read("own").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(read("pipe").is_err() && read("etc").is_err());
        std::fs::write(root.join("secret"), "inside!").unwrap();
        assert!(read("secret").is_err());
    }
}
