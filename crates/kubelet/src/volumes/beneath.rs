//! Safe path resolution inside directories that containers can write to, so that no symlink leads outside. See
//! `openat2(2)`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, mkdirat};

use super::dirs::{descriptor_path, if_exists};

/// Opens a relative path under `root` with `O_PATH`, so that the caller cannot be redirected afterwards. Missing
/// directories are created with the mode of `root`. Symlinks are allowed if the result is under `root`.
pub(super) fn open_or_create(root: &Path, path: &Path) -> io::Result<File> {
    let root = fs::canonicalize(root)?;
    let resolved = resolve(&root, path)?;

    // The resolved path has no symlinks, so this walk fails if a container has swapped one in since.
    let mut current = open_path(&root)?;
    let permissions = current.metadata()?.permissions();
    for name in resolved.iter().map(Path::new) {
        if let Some(child) = if_exists(open_plain(&current, name))? {
            current = child;
            continue;
        }

        match mkdirat(&current, name, Mode::S_IRWXU) {
            // Another container may need the same directory.
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
        current = open_plain(&current, name)?;
        if current.metadata()?.is_dir() {
            fs::set_permissions(descriptor_path(&current), permissions.clone())?;
        }
    }

    Ok(current)
}

/// Resolves the symlinks in the part of `path` that exists. The kernel's `RESOLVE_BENEATH` would reject every absolute
/// symlink, such as `/var/run` in a `hostPath` volume of `/`.
fn resolve(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let escapes = || io::Error::other(format!("{} leads out of the volume", path.display()));

    let mut resolved = root.to_owned();
    for component in path.components() {
        match component {
            Component::Normal(name) => resolved.push(name),
            Component::CurDir => {}
            _ => return Err(escapes()),
        }
        if resolved.is_symlink() {
            resolved = fs::canonicalize(&resolved)?;
        }
    }

    resolved.strip_prefix(root).map(Path::to_owned).map_err(|_| escapes())
}

/// Opens a trusted path with `O_PATH`.
pub(super) fn open_path(path: &Path) -> io::Result<File> {
    Ok(nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?.into())
}

/// Opens a path under `dir` with `O_PATH`. Fails with `ELOOP` at any symlink.
pub(super) fn open_plain(dir: &File, path: &Path) -> io::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);

    Ok(openat2(dir, path, how)?.into())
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
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    if file.take(limit.saturating_add(1)).read_to_end(&mut bytes)? > bytes_max {
        return Err(io::Error::other(format!("the file is larger than {bytes_max} bytes")));
    }

    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    /// CVE-2017-1002101: a `subPath` that was a symlink mounted files of the host.
    #[test]
    fn creates_dirs_and_rejects_escaping_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        let outside = dir.path().join("outside");
        std::fs::create_dir(&root).unwrap();
        std::fs::create_dir(&outside).unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o750)).unwrap();
        let made = open_or_create(&root, Path::new("a/b")).unwrap().metadata().unwrap();
        let again = open_or_create(&root, Path::new("a/b")).unwrap().metadata().unwrap();
        assert_eq!((made.ino(), made.permissions().mode() & 0o7777), (again.ino(), 0o750));
        assert!(root.join("a/b").is_dir());
        std::os::unix::fs::symlink(&outside, root.join("out")).unwrap();
        std::os::unix::fs::symlink("a", root.join("within")).unwrap();
        open_or_create(&root, Path::new("within/c")).unwrap();
        assert!(root.join("a/c").is_dir());
        std::os::unix::fs::symlink(root.join("a"), root.join("absolute")).unwrap();
        open_or_create(&root, Path::new("./absolute/e/")).unwrap();
        assert!(root.join("a/e").is_dir());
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
