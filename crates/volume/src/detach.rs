//! Takes volumes away from their pods, so that the last pass of a move is exact.

use std::io;

use volume_core::Subject;
use volume_data::volume_dir::VolumeDir;

use crate::host::Host;

/// Renames the live directories for this operation, and returns once nothing can write to them.
pub(crate) fn detach(host: &dyn Host, subject: &Subject, dirs: &[VolumeDir], operation: u64) -> io::Result<()> {
    let rename = || dirs.iter().try_for_each(|dir| dir.detach(operation));

    if subject.kills_pods {
        // The rename fails if the operation is over, so a late request from a deposed leader kills nothing.
        rename()?;
        return host.kill_pods();
    }

    host.wait_until_unused()?;
    rename()?;
    // A container may have started just before the rename.
    host.wait_until_unused()
}
