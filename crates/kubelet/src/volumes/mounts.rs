//! Mount helpers for pod directories: tmpfs, hugetlbfs, shared propagation and recursive unmounting.

use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use tracing::debug;

/// Maximum unmount passes. A mount that is hidden under another appears only after that one is removed.
const ROUNDS_MAX: usize = 8;

/// Mounts a tmpfs unless one is already mounted. If mounting is not permitted, the plain directory is used.
///
/// # Errors
/// Returns any OS error other than `EPERM`.
pub fn tmpfs(path: &Path, size_bytes_max: Option<i64>, mode: u32) -> io::Result<()> {
    if is_file_system(path)? {
        return Ok(());
    }
    let mut options = format!("mode={mode:o}");
    if let Some(size) = size_bytes_max {
        options.push_str(&format!(",size={size}"));
    }
    match mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options.as_str())) {
        Err(Errno::EPERM) => {
            debug!(path = %path.display(), "mounting a tmpfs is not permitted; the volume is on disk");
            Ok(())
        }
        mounted => Ok(mounted?),
    }
}

/// Mounts a hugetlbfs with the given page size in bytes, unless one is already mounted.
///
/// # Errors
/// Returns the OS error, for example if the page size is not available.
pub fn huge_pages(path: &Path, size: u64, mode: u32) -> io::Result<()> {
    if is_file_system(path)? {
        return Ok(());
    }
    let options = format!("pagesize={size},mode={mode:o}");
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    Ok(mount(Some("nodev"), path, Some("hugetlbfs"), flags, Some(options.as_str()))?)
}

/// Returns whether a directory is on a different filesystem than its parent, as a tmpfs always is.
fn is_file_system(path: &Path) -> io::Result<bool> {
    let device = |path: &Path| Ok::<_, io::Error>(fs::symlink_metadata(path)?.dev());
    Ok(device(path)? != device(&path.join(".."))?)
}

/// Makes a directory a shared mount (`MS_SHARED`), so that mounts propagate between containers and the host. On most
/// systems it already is. Otherwise it is bind-mounted onto itself first.
///
/// # Errors
/// Returns the OS error.
pub fn share(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let dir = fs::canonicalize(dir)?;
    let table = fs::read("/proc/self/mountinfo")?;
    let mounts = table.split(|byte| *byte == b'\n').filter_map(|line| Some((point(line)?, is_shared(line))));
    // Of several mounts at the same path, the last one is visible.
    let around = mounts.filter(|(at, _)| dir.starts_with(at)).max_by_key(|(at, _)| at.as_os_str().len());
    let none: Option<&str> = None;
    match around {
        Some((_, true)) => return Ok(()),
        Some((at, false)) if at == dir => {}
        _ => mount(Some(&dir), &dir, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?,
    }
    Ok(mount(none, &dir, none, MsFlags::MS_SHARED | MsFlags::MS_REC, none)?)
}

/// Checks the optional fields of a mountinfo line, from the seventh field up to the `-` separator.
fn is_shared(line: &[u8]) -> bool {
    let fields = line.split(|byte| *byte == b' ').skip(6);
    fields.take_while(|field| *field != b"-").any(|field| field.starts_with(b"shared:"))
}

/// Unmounts everything at or under a directory.
///
/// # Errors
/// Fails if something stays mounted.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    // The mount table contains canonical paths.
    let dir = match fs::canonicalize(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        dir => dir?,
    };
    let mounted =
        || -> io::Result<Vec<PathBuf>> { Ok(points()?.into_iter().filter(|at| at.starts_with(&dir)).collect()) };
    for _ in 0..ROUNDS_MAX {
        let mut found = mounted()?;
        if found.is_empty() {
            return Ok(());
        }
        // Unmount the deepest first.
        found.sort_by_key(|at| std::cmp::Reverse(at.as_os_str().len()));
        for at in found {
            match umount2(&at, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
                Err(error) => return Err(io::Error::other(format!("cannot unmount {}: {error}", at.display()))),
            }
        }
    }
    match mounted()?.first() {
        Some(at) => Err(io::Error::other(format!("{} is still mounted", at.display()))),
        None => Ok(()),
    }
}

/// Returns whether a path is a mount point. A missing path is not.
///
/// # Errors
/// Returns the OS error.
pub fn is_mounted(dir: &Path) -> io::Result<bool> {
    match fs::canonicalize(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        dir => dir.and_then(|dir| Ok(points()?.contains(&dir))),
    }
}

/// Returns all mount points.
fn points() -> io::Result<Vec<PathBuf>> {
    Ok(fs::read("/proc/self/mountinfo")?.split(|byte| *byte == b'\n').filter_map(point).collect())
}

/// Parses the fifth field of a mountinfo line, in which whitespace is octal-escaped.
fn point(line: &[u8]) -> Option<PathBuf> {
    let field = line.split(|byte| *byte == b' ').nth(4)?;
    let mut path = Vec::with_capacity(field.len());
    let mut at = 0;
    while at < field.len() {
        let octal = (field[at] == b'\\').then(|| field.get(at + 1..at + 4)).flatten();
        match octal
            .and_then(|digits| std::str::from_utf8(digits).ok())
            .and_then(|digits| u8::from_str_radix(digits, 8).ok())
        {
            Some(byte) => {
                path.push(byte);
                at += 4;
            }
            None => {
                path.push(field[at]);
                at += 1;
            }
        }
    }
    Some(PathBuf::from(std::ffi::OsStr::from_bytes(&path)))
}

/// Runs blocking I/O on the blocking thread pool.
///
/// # Errors
/// Returns the error's message.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(panic) => Err(panic.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_escaped_mount_points() {
        let check = |line: &str, expect: Option<&str>| assert_eq!(point(line.as_bytes()), expect.map(PathBuf::from));
        check("36 35 98:0 / /mnt/a\\040b rw shared:1 - ext3 /dev/root rw", Some("/mnt/a b"));
        check("36 35 98:0 / /mnt\\x rw - a b c", Some("/mnt\\x"));
        check("", None);
    }

    #[test]
    fn new_dir_has_no_mounts() {
        let dir = tempfile::tempdir().unwrap();
        unmount_below(dir.path()).unwrap();
        if tmpfs(&dir.path().join("no"), None, 0o700).is_err() {
            let directory = dir.path().join("t");
            fs::create_dir(&directory).unwrap();
            tmpfs(&directory, Some(4096), 0o777).unwrap();
            let mounts = || points().unwrap().into_iter().filter(|point| *point == directory).count();
            let once = mounts();
            tmpfs(&directory, Some(4096), 0o777).unwrap();
            assert_eq!(mounts(), once, "the existing mount is reused");
            unmount_below(dir.path()).unwrap();
            assert!(!points().unwrap().contains(&directory));
        }
    }
}
