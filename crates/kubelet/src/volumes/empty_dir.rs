//! Creates the directory of an `emptyDir`, or of a volume with generated files.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use kubelet_core::volume::Medium;

use super::dirs::{self, WORLD_WRITABLE};
use super::mounts;
use super::persistent::DIR_BITS;

/// Creates the directory unless it exists.
pub(crate) fn create(path: &Path, medium: Medium, fs_group: Option<u32>) -> io::Result<()> {
    dirs::ensure(path, WORLD_WRITABLE)?;
    match medium {
        Medium::Disk => {}
        Medium::Memory { size_bytes_max } => mounts::tmpfs(path, size_bytes_max)?,
        Medium::HugePages(page_bytes) => mounts::huge_pages(path, page_bytes)?,
    }

    // This runs again whenever the kubelet restarts, and must not undo a container's chmod or chown.
    let metadata = fs::metadata(path)?;
    let is_untouched = metadata.gid() == 0 && metadata.mode() & WORLD_WRITABLE == WORLD_WRITABLE;
    if fs_group.is_some() && is_untouched {
        // The group changes last, so that an interrupted setup is repeated.
        fs::set_permissions(path, Permissions::from_mode(metadata.mode() | DIR_BITS))?;
        chown(path, None, fs_group)?;
    }

    Ok(())
}
