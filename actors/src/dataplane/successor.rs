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
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// Timeout for running the executable, generous enough for a machine that is swapping.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Arguments that only an executable with socket handover accepts.
const QUESTION: [&str; 2] = ["dataplane", "--takes-api"];

/// Returns once an executable without socket handover is installed.
pub(super) async fn binds_itself() {
    let mut known = std::fs::metadata("/proc/self/exe").ok().map(|file| identity(&file));
    loop {
        if let Ok(program) = launch::program()
            && let Ok(file) = std::fs::metadata(&program)
            && known != Some(identity(&file))
        {
            match refuses(&program).await {
                Some(true) => return,
                Some(false) => known = Some(identity(&file)),
                None => {} // The file is still being written.
            }
        }
        sleep(LOOK_PERIOD).await;
    }
}

fn identity(file: &std::fs::Metadata) -> (u64, u64, i64, u64) {
    (file.dev(), file.ino(), file.mtime(), file.len())
}

/// Returns whether the executable rejects [`PROBE_ARGS`], or `None` if it cannot be run.
async fn refuses(program: &Path) -> Option<bool> {
    let mut asked = Command::new(program);
    asked.args(QUESTION).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let ended = timeout(ANSWER_LIMIT, asked.status()).await.ok()?.ok()?;
    ended.code().map(|code| code != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn detects_whether_executable_supports_handover() {
        for (program, expect) in [("/bin/true", Some(false)), ("/bin/false", Some(true)), ("/nothing", None)] {
            assert_eq!(refuses(Path::new(program)).await, expect, "{program}");
        }
    }
}
