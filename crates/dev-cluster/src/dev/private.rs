//! Keeps a sandbox's secrets from other accounts. The nodes share the host's files, so an administrator of the cluster
//! is root on the host.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::Path;

use anyhow::{Context, Result};
use host_fs::atomic::AtomicFile;

/// The mode of a directory that the user must pass through to reach the kubeconfig.
pub(super) const OPEN_DIR: u32 = 0o755;

/// The mode of a node's directory.
pub(super) const PRIVATE_DIR: u32 = 0o700;

const PRIVATE_FILE: u32 = 0o600;

/// Creates a directory if it is missing, and sets its mode whatever the umask is.
pub(super) fn ensure_dir(path: &Path, mode: u32) -> Result<()> {
    // A change would wait for a frozen disk.
    if fs::metadata(path).is_ok_and(|dir| dir.permissions().mode() & 0o777 == mode) {
        return Ok(());
    }

    let created = fs::create_dir_all(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)));
    created.with_context(|| path.display().to_string())
}

/// Replaces a file with one that only root and the user who ran sudo can read.
pub(super) fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let write = || {
        let mut file = AtomicFile::create(path, PRIVATE_FILE)?;
        // In a user namespace, for example, the user may not exist.
        if let Err(error) = fchown(file.as_file(), sudo_id("SUDO_UID"), sudo_id("SUDO_GID")) {
            eprintln!("warning: only root can read {}, because its owner cannot be changed: {error}", path.display());
        }

        file.write_all(bytes)?;
        file.commit()
    };
    write().with_context(|| path.display().to_string())
}

/// Makes a file private if it exists. Release 0.4.0 and earlier left it to the umask.
pub(super) fn restrict(path: &Path) -> Result<()> {
    let bytes = host_fs::if_exists(fs::read(path)).with_context(|| path.display().to_string())?;
    // A new file is also out of reach for a process that holds the old one open.
    bytes.map_or(Ok(()), |bytes| write(path, &bytes))
}

fn sudo_id(variable: &str) -> Option<u32> {
    std::env::var(variable).ok()?.parse().ok()
}
