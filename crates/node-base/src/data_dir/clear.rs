//! Empties the data directory of a node that has left its cluster or is uninstalled. No deletion crosses a mount.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use volume::disk::{Disk, PROTECTED};
use volume::erase::{Disposal, vacate};
use volume_data::remove::remove_around_mounts;

use super::{DISK_KEY, DataDir, DataDirError, LOG, MEMBERSHIP, RECOVERY_KEY, STARTED_MARKER};

/// The kubelet's function that unmounts and removes the pods' directories in a data directory.
type RemovePods = fn(&Path) -> io::Result<()>;

impl DataDir {
    /// Deletes the directory's contents. Volumes, backups and recovery keys stay unless
    /// `disposal` covers them, and mounts always do. Returns the paths of what stayed.
    ///
    /// # Errors
    /// Fails on an I/O error. The call can be repeated.
    pub fn clear(&self, disposal: &Disposal, remove_pods: RemovePods) -> Result<Vec<PathBuf>, DataDirError> {
        clear(&self.0, disposal, remove_pods).map_err(|source| DataDirError::Io { path: self.0.clone(), source })
    }
}

/// Implements [`DataDir::clear`].
fn clear(dir: &Path, disposal: &Disposal, remove_pods: RemovePods) -> io::Result<Vec<PathBuf>> {
    // A pod that did not stop in time still has persistent data mounted in its directory.
    remove_pods(dir)?;

    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    // `member.json` goes first and the disk key last. An interruption then leaves a former member, which can be
    // replaced.
    entries.sort_by_key(|entry| entry.file_name() != MEMBERSHIP);

    let mut kept = Vec::new();
    let mut keys = Vec::new();
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();

        if name.starts_with(RECOVERY_KEY) {
            keys.push(entry.path());
        } else if !PROTECTED.contains(&name.as_str()) && name != DISK_KEY && name != STARTED_MARKER {
            kept.extend(remove_entry(&entry.path())?);
        }
    }

    // The marker lets a new node start beside the remaining data, and lets `mesh uninstall` recognize the directory.
    // Until it exists, the disk key serves that purpose.
    File::create(dir.join(STARTED_MARKER))?;
    kept.extend(remove_entry(&dir.join(DISK_KEY))?);

    let items = vacate(&Disk(dir.to_owned()), disposal)?;
    kept.extend(items.iter().map(|item| dir.join(&item.path)));

    // Backups on a mounted disk outlast even the order to delete everything, and are useless without their key.
    let has_backups = items.iter().any(|item| !item.backups.is_empty());
    if *disposal != Disposal::Everything || has_backups {
        kept.append(&mut keys);
    }
    for key in keys {
        kept.extend(remove_around_mounts(&key)?);
    }

    // If only the marker is left, there is nothing for it to describe.
    if fs::read_dir(dir)?.count() == 1 {
        fs::remove_file(dir.join(STARTED_MARKER))?;
    }
    Ok(kept)
}

/// Deletes one file or directory of a data directory. Returns the mount points that stayed.
fn remove_entry(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut kept = Vec::new();

    // The log may be on another disk, and the next node cannot use it. Do not follow any other symlink.
    if path.is_symlink()
        && path.file_stem().is_some_and(|name| name == LOG)
        && let Ok(target) = fs::canonicalize(path)
    {
        kept = remove_around_mounts(&target)?;
    }

    kept.extend(remove_around_mounts(path)?);
    Ok(kept)
}
