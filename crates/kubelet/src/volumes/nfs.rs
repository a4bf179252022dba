//! Mounts NFS exports with the host's `mount.nfs`. See `nfs(5)`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::dirs::{self, WORLD_WRITABLE};
use super::mounts::{self, blocking};

/// The mount helper, and the packages that provide it.
const PROGRAM: &str = "mount.nfs";
const PACKAGES: &str = "install nfs-common (Debian, Ubuntu) or nfs-utils (others)";

/// Directories to search in addition to `PATH`, which often omits them.
const EXTRA_PATHS: [&str; 2] = ["/sbin", "/usr/sbin"];

/// The mount timeout. `mount.nfs` itself gives up after two minutes.
const TIMEOUT: Duration = Duration::from_secs(150);

/// Why an export could not be mounted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NfsError {
    #[error(transparent)]
    MountPoint(io::Error),
    #[error("{PROGRAM} is not installed on this node: {PACKAGES}")]
    NotInstalled,
    #[error("cannot run {PROGRAM}: {0}")]
    Spawn(io::Error),
    #[error("{export} is not responding")]
    Timeout { export: String },
    #[error(
        "mount failed: exit status {code}\nMounting command: mount\nMounting arguments: -t nfs {arguments}\n\
         Output: {output}{}",
        advice(output)
    )]
    Failed { code: i32, arguments: String, output: String },
}

/// Mounts an export unless it is already mounted. Dropping the future kills the helper.
///
/// # Errors
/// Fails if the helper is missing, or with its output in upstream's format.
pub(crate) async fn mount(from: &str, options: &[String], at: &Path) -> Result<(), NfsError> {
    let path = at.to_owned();
    let is_mounted = blocking(move || {
        dirs::ensure(&path, WORLD_WRITABLE)?;
        mounts::is_mounted(&path)
    });
    if is_mounted.await.map_err(NfsError::MountPoint)? {
        return Ok(());
    }

    let mut command = Command::new(find_helper().ok_or(NfsError::NotInstalled)?);
    command.arg(from).arg(at);
    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }
    command.stdin(Stdio::null()).kill_on_drop(true);

    // The outer error is the timeout, and the inner one is a failure to run the helper.
    match timeout(TIMEOUT, command.output()).await {
        Ok(Ok(exited)) if exited.status.success() => Ok(()),
        Ok(Ok(exited)) => Err(mount_error(from, options, at, &exited)),
        Ok(Err(error)) => Err(NfsError::Spawn(error)),
        Err(_) => Err(NfsError::Timeout { export: from.to_owned() }),
    }
}

fn find_helper() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(EXTRA_PATHS.iter().map(PathBuf::from));
    dirs.map(|dir| dir.join(PROGRAM)).find(|program| program.is_file())
}

fn mount_error(from: &str, options: &[String], at: &Path, exited: &Output) -> NfsError {
    let stderr = String::from_utf8_lossy(&exited.stderr);
    let stdout = String::from_utf8_lossy(&exited.stdout);
    let options = if options.is_empty() { String::new() } else { format!("-o {} ", options.join(",")) };

    NfsError::Failed {
        code: exited.status.code().unwrap_or(-1),
        arguments: format!("{options}{from} {}", at.display()),
        output: format!("{}{}", stderr.trim(), stdout.trim()),
    }
}

fn advice(output: &str) -> &'static str {
    let lacks_module = output.contains("No such device") || output.contains("unknown filesystem type");
    if lacks_module { "\nThe kernel of this node has no NFS: load its module `nfs`" } else { "" }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn mount_error_names_missing_kernel_module() {
        let check = |output: &str, expect: &str| {
            let ended = Output { status: ExitStatus::from_raw(32 << 8), stdout: Vec::new(), stderr: output.into() };
            let message = mount_error("s:/a", &["ro".to_owned()], Path::new("/v"), &ended).to_string();
            assert!(message.starts_with("mount failed: exit status 32\n") && message.ends_with(expect), "{message}");
        };
        check("mount.nfs: access denied by server", "-t nfs -o ro s:/a /v\nOutput: mount.nfs: access denied by server");
        check("mount.nfs: No such device\n", "load its module `nfs`");
    }
}
