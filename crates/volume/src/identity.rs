//! Keeps tasks from copying a directory that is not the current one.

use std::io;
use std::path::Path;

use tracing::warn;
use volume_core::{Report, VolumeRef};
use volume_data::remove::find_mount;
use volume_data::volume_dir::VolumeDir;

use crate::host::Host;

/// Returns a volume's directories, unless the live one is outdated or foreign.
pub(crate) fn checked(host: &dyn Host, volume: &VolumeRef) -> io::Result<VolumeDir> {
    let dir = host.disk().volume(&volume.handle)?;

    // An empty directory must not overwrite the copy that is about to take over.
    dir.check_identity(volume.generation, !volume.has_failover)?;
    Ok(dir)
}

/// Like [`checked`], for a copy that is meant to replace the volume, and must therefore have all of its files.
pub(crate) fn movable(host: &dyn Host, volume: &VolumeRef) -> io::Result<VolumeDir> {
    let dir = checked(host, volume)?;

    if let Some(mount) = find_mount(&dir.live())? {
        return Err(io::Error::other(format!(
            "{mount:?} is a mount point, whose files cannot follow the volume to another node; unmount it"
        )));
    }

    Ok(dir)
}

/// Fails before a copy creates its work files. Nothing would remove those of a volume that has just been deleted.
pub(crate) fn ensure_exists(root: &Path) -> io::Result<()> {
    match root.metadata() {
        Ok(_) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", root.display()))),
    }
}

/// Starts a new generation, so that any earlier copy of the directory counts as outdated.
pub(crate) fn advance(host: &dyn Host, volume: &VolumeRef, report: &mut Report) {
    match checked(host, volume).and_then(|dir| dir.mark(volume.revision)) {
        Ok(generation) => drop(report.generations.insert(volume.name.clone(), generation)),
        // The task itself has succeeded, also on a full disk.
        Err(error) => warn!(%error, "failed to store the volume's generation"),
    }
}

/// Reports the generation of a directory that was just installed.
pub(crate) fn report_installed(dir: &VolumeDir, volume: &VolumeRef, report: &mut Report) -> io::Result<()> {
    report.generations.extend(dir.generation()?.map(|generation| (volume.name.clone(), generation)));
    Ok(())
}
