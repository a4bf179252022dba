//! Detects that the installed executable cannot take over the API socket. Older releases bind the port themselves and
//! would find it in use.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::launch;

/// Interval for checking the executable. systemd restarts a failed node after 1 s, so the second attempt succeeds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for running the executable, generous enough for a machine that is swapping.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments that only an executable with socket handover accepts.
const PROBE_ARGS: [&str; 2] = ["dataplane", "--takes-api"];

/// Returns once an executable without socket handover is installed.
pub(super) async fn binds_itself() {
    let mut known_compatible = std::fs::metadata("/proc/self/exe").ok().map(|file| FileIdentity::of(&file));
    loop {
        if let Ok(executable) = launch::executable()
            && let Ok(file) = std::fs::metadata(&executable)
            && known_compatible != Some(FileIdentity::of(&file))
        {
            match rejects_probe(&executable).await {
                Some(true) => return,
                Some(false) => known_compatible = Some(FileIdentity::of(&file)),
                None => {} // The file is still being written.
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Changes when a file is replaced or rewritten.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileIdentity {
    device: u64,
    inode: u64,
    modified: i64,
    size: u64,
}

impl FileIdentity {
    fn of(file: &std::fs::Metadata) -> Self {
        Self { device: file.dev(), inode: file.ino(), modified: file.mtime(), size: file.len() }
    }
}

/// Returns whether the executable rejects [`PROBE_ARGS`], or `None` if it cannot be run.
async fn rejects_probe(executable: &Path) -> Option<bool> {
    let mut command = Command::new(executable);
    command.args(PROBE_ARGS).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);

    let status = timeout(PROBE_TIMEOUT, command.status()).await.ok()?.ok()?;
    status.code().map(|code| code != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn detects_whether_executable_supports_handover() {
        for (program, expect) in [("/bin/true", Some(false)), ("/bin/false", Some(true)), ("/nothing", None)] {
            assert_eq!(rejects_probe(Path::new(program)).await, expect, "{program}");
        }
    }
}
