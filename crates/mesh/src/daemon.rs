//! Process settings of the node and its data plane that must not depend on how they were started.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use nix::sys::stat::{Mode, umask};
use tracing::warn;

/// The kubelet's OOM score adjustment. The kernel kills every pod before a process with this score.
const OOM_SCORE_ADJ: &str = "-999";

/// The permission bits for the group and for others.
const NOT_OWNER: u32 = 0o077;

/// Makes this process the OOM killer's last choice. That needs `CAP_SYS_RESOURCE`, unless the unit has set the score.
pub(crate) fn protect_from_oom_killer() {
    if let Err(error) = fs::write("/proc/self/oom_score_adj", OOM_SCORE_ADJ)
        && nix::unistd::geteuid().is_root()
    {
        warn!(%error, "cannot lower the OOM score; under memory pressure the kernel may kill mesh before pods");
    }
}

/// Sets the umask to 022, as the kubelet does. Containers and log collectors run as other users and must traverse the
/// directories that the node creates. A stricter inherited umask is applied to the data directory itself, so that its
/// contents stay private.
pub(crate) fn reset_umask(data_dir: &Path) -> Result<()> {
    let inherited = umask(Mode::S_IWGRP | Mode::S_IWOTH);
    if !inherited.contains(Mode::S_IROTH) {
        return Ok(());
    }

    restrict(data_dir, inherited.bits()).with_context(|| format!("cannot make {} private", data_dir.display()))
}

/// Removes the permissions in `mask` from the group and others. A missing directory is later created as private.
fn restrict(dir: &Path, mask: u32) -> std::io::Result<()> {
    let Ok(mode) = fs::metadata(dir).map(|metadata| metadata.permissions().mode()) else { return Ok(()) };
    match mode & mask & NOT_OWNER {
        0 => Ok(()),
        excess => fs::set_permissions(dir, Permissions::from_mode(mode & !excess)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_umask_makes_the_data_directory_private() {
        let dir = tempfile::tempdir().unwrap();
        for (mask, expect) in [(0o077, 0o700), (0o027, 0o750)] {
            fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
            restrict(dir.path(), mask).unwrap();
            assert_eq!(fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777, expect);
        }
        restrict(&dir.path().join("missing"), 0o077).unwrap();
    }
}
