//! Mounts NFS exports with the host's `mount.nfs`. See `nfs(5)`.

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

/// Mounts an export unless it is already mounted. Dropping the future kills the helper.
///
/// # Errors
/// Fails if the helper is missing, or with its output in upstream's format.
pub async fn mount(from: &str, options: &[String], at: &Path) -> Result<(), String> {
    let path = at.to_owned();
    let is_there = blocking(move || {
        dirs::ensure(&path, WORLD_WRITABLE)?;
        mounts::is_mounted(&path)
    });
    if is_there.await? {
        return Ok(());
    }
    let program = find().ok_or_else(|| format!("{PROGRAM} is not installed on this node: {PACKAGES}"))?;
    let mut command = Command::new(program);
    command.arg(from).arg(at);
    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }
    command.stdin(Stdio::null()).kill_on_drop(true);
    let ended = timeout(TIMEOUT, command.output()).await.map_err(|_| format!("{from} is not responding"))?;
    let ended = ended.map_err(|error| format!("cannot run {PROGRAM}: {error}"))?;
    if ended.status.success() { Ok(()) } else { Err(mount_error(from, options, at, &ended)) }
}

fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(EXTRA_PATHS.iter().map(PathBuf::from));
    dirs.map(|dir| dir.join(PROGRAM)).find(|program| program.is_file())
}

fn mount_error(from: &str, options: &[String], at: &Path, ended: &Output) -> String {
    let output = [&ended.stderr, &ended.stdout].map(|text| String::from_utf8_lossy(text).trim().to_owned()).join("");
    let options = if options.is_empty() { String::new() } else { format!("-o {} ", options.join(",")) };
    let at = at.display();
    let code = ended.status.code().unwrap_or(-1);
    let mut text = format!(
        "mount failed: exit status {code}\nMounting command: mount\nMounting arguments: -t nfs {options}{from} {at}\nOutput: {output}"
    );
    if output.contains("No such device") || output.contains("unknown filesystem type") {
        text.push_str("\nThe kernel of this node has no NFS: load its module `nfs`");
    }
    text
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
            let message = mount_error("s:/a", &["ro".to_owned()], Path::new("/v"), &ended);
            assert!(message.starts_with("mount failed: exit status 32\n") && message.ends_with(expect), "{message}");
        };
        check("mount.nfs: access denied by server", "-t nfs -o ro s:/a /v\nOutput: mount.nfs: access denied by server");
        check("mount.nfs: No such device\n", "load its module `nfs`");
    }
}
