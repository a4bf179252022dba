//! Mounts and unmounts in pod directories: tmpfs, hugetlbfs, bind mounts and shared propagation.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use tracing::warn;

use super::dirs::{self, if_exists};
use super::mount_table;

/// Maximum unmount passes. A mount that is hidden under another appears only after that one is removed.
const ROUNDS_MAX: usize = 8;

/// An unused argument of mount(2).
const NONE: Option<&str> = None;

/// Mounts a tmpfs with mode 1777, unless one is already mounted.
pub(super) fn tmpfs(path: &Path, size_bytes_max: Option<i64>) -> io::Result<()> {
    if is_file_system(path)? {
        return Ok(());
    }

    let size = size_bytes_max.map(|bytes| format!("size={bytes}")).unwrap_or_default();
    let mount_with = |options: &str| mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options));

    match mount_with(&format!("noswap,{size}")) {
        // `noswap` keeps secrets off the disk, but needs Linux 6.4.
        Err(Errno::EINVAL) => Ok(mount_with(&size)?),
        // Only a kubelet with a simulated runtime runs without the capability to mount.
        Err(Errno::EPERM) => {
            warn!(path = %path.display(), "mounting a tmpfs is not permitted; the volume is on disk");
            Ok(())
        }
        mounted => Ok(mounted?),
    }
}

/// Mounts a hugetlbfs, unless one is already mounted.
pub(super) fn huge_pages(path: &Path, page_bytes: u64) -> io::Result<()> {
    if is_file_system(path)? {
        return Ok(());
    }

    let options = format!("pagesize={page_bytes},mode={:o}", dirs::WORLD_WRITABLE);
    Ok(mount(Some("nodev"), path, Some("hugetlbfs"), MsFlags::empty(), Some(options.as_str()))?)
}

/// Returns whether a directory is on a different filesystem than its parent, as a tmpfs always is.
fn is_file_system(path: &Path) -> io::Result<bool> {
    Ok(fs::symlink_metadata(path)?.dev() != fs::symlink_metadata(path.join(".."))?.dev())
}

/// Bind-mounts an open file or directory without its submounts, replacing whatever is at `target`.
pub(super) fn bind(source: &File, target: &Path) -> io::Result<()> {
    let metadata = source.metadata()?;
    if fs::symlink_metadata(target).is_ok_and(|existing| dirs::is_same_file(&existing, &metadata)) {
        return Ok(());
    }

    unbind(target)?;
    if metadata.is_dir() {
        fs::create_dir(target)?;
    } else {
        File::create_new(target)?;
    }

    if let Err(error) = mount(Some(&dirs::descriptor_path(source)), target, NONE, MsFlags::MS_BIND, NONE) {
        // A backup agent would take the bare mount point for an empty volume.
        dirs::remove_tree(target)?;
        return Err(error.into());
    }
    Ok(())
}

/// Removes a bind mount and its mount point, without touching the source.
pub(super) fn unbind(target: &Path) -> io::Result<()> {
    for _ in 0..ROUNDS_MAX {
        // Make the mount private first, or the unmount would propagate to the source's submounts. This fails if nothing
        // is mounted or the server is gone, which the unmount copes with.
        let _ = mount(NONE, target, NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE);
        if !detach(target)? {
            break;
        }
    }

    dirs::remove_tree(target)
}

/// Unmounts lazily. Returns whether the path was a mount point.
fn detach(path: &Path) -> io::Result<bool> {
    match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) => Ok(true),
        Err(Errno::EINVAL | Errno::ENOENT) => Ok(false),
        Err(error) => Err(io::Error::new(io::Error::from(error).kind(), format!("cannot unmount {path:?}: {error}"))),
    }
}

/// Makes a directory a shared mount (`MS_SHARED`), so that mounts propagate between containers and the host. On most
/// systems it already is. Otherwise it is bind-mounted onto itself first.
pub(crate) fn share(dir: &Path) -> io::Result<()> {
    // A second bind mount would hide what was mounted after the first.
    static SHARING: Mutex<()> = Mutex::new(());
    let _guard = SHARING.lock();

    fs::create_dir_all(dir)?;
    let dir = fs::canonicalize(dir)?;
    match mount_table::containing(&mount_table::read()?, &dir) {
        Some(entry) if entry.is_shared => return Ok(()),
        Some(entry) if entry.point == dir => {}
        _ => mount(Some(&dir), &dir, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?,
    }

    Ok(mount(NONE, &dir, NONE, MsFlags::MS_SHARED | MsFlags::MS_REC, NONE)?)
}

/// Removes the mount of a directory onto itself that made it shared, unless something is mounted below it.
///
/// # Errors
/// Returns the OS error.
pub fn unshare(dir: &Path) -> io::Result<()> {
    let Some(dir) = if_exists(fs::canonicalize(dir))? else { return Ok(()) };
    let (inside, outside): (Vec<_>, Vec<_>) =
        mount_table::read()?.into_iter().partition(|entry| entry.point.starts_with(&dir));

    if let [entry] = &inside[..]
        && mount_table::containing(&outside, &dir).is_some_and(|parent| entry.is_bound_onto_itself(parent))
    {
        detach(&dir)?;
    }
    Ok(())
}

/// Unmounts everything at or under a directory. Fails if something stays mounted.
pub(crate) fn unmount_below(dir: &Path) -> io::Result<()> {
    // The mount table contains canonical paths.
    let Some(dir) = if_exists(fs::canonicalize(dir))? else { return Ok(()) };

    for _ in 0..ROUNDS_MAX {
        let mut points: Vec<PathBuf> = mount_table::read()?.into_iter().map(|entry| entry.point).collect();
        points.retain(|point| point.starts_with(&dir));
        if points.is_empty() {
            return Ok(());
        }

        points.sort_by_key(|point| Reverse(point.as_os_str().len()));
        for point in points {
            detach(&point)?;
        }
    }

    Err(io::Error::other(format!("something is still mounted under {}", dir.display())))
}

/// Returns whether a path is a mount point. A missing path is not.
pub(crate) fn is_mounted(path: &Path) -> io::Result<bool> {
    let Some(path) = if_exists(fs::canonicalize(path))? else { return Ok(false) };
    Ok(mount_table::read()?.iter().any(|entry| entry.point == path))
}

/// Runs blocking I/O on the blocking thread pool.
///
/// # Errors
/// Returns the work's error, or its panic as an error.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
