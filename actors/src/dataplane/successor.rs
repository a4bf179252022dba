//! Detects that the installed executable cannot take over the API socket. Older releases bind the port themselves and
//! would find it in use.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::launch;

/// Interval for checking the executable. systemd restarts a failed node after 1 s, so the second attempt succeeds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for running the executable, generous enough for a machine that is swapping.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments that only an executable with socket handover accepts.
const PROBE_ARGS: [&str; 2] = ["dataplane", "--takes-api"];

/// Returns once an executable without socket handover is installed.
pub(super) async fn binds_itself() {
    let mut known = std::fs::metadata("/proc/self/exe").ok().map(|file| identity(&file));
    loop {
        if let Ok(program) = launch::executable()
            && let Ok(file) = std::fs::metadata(&program)
            && known != Some(identity(&file))
        {
            match rejects_probe(&program).await {
                Some(true) => return,
                Some(false) => known = Some(identity(&file)),
                None => {} // The file is still being written.
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn identity(file: &std::fs::Metadata) -> (u64, u64, i64, u64) {
    (file.dev(), file.ino(), file.mtime(), file.len())
}

/// Returns whether the executable rejects [`PROBE_ARGS`], or `None` if it cannot be run.
async fn rejects_probe(program: &Path) -> Option<bool> {
    let mut command = Command::new(program);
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
