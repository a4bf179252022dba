//! Runs external commands with a timeout.

use std::io::Read;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a command may run before it is killed.
const PATIENCE: Duration = Duration::from_secs(3);

/// How often to poll for the command's exit.
const LOOK_PERIOD: Duration = Duration::from_millis(5);

/// Maximum output that is read, in bytes.
const SAID_LIMIT: u64 = 64 << 10;

/// Runs a command and returns its standard output. Returns an error message if it fails or times out.
pub(super) fn said(program: &str, words: &[&str]) -> Result<String, String> {
    let spawned =
        Command::new(program).args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| format!("{program}: {error}"))?;
    let deadline = Instant::now() + PATIENCE;
    let status = loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => break status,
            None if Instant::now() >= deadline => {
                let _ = child.kill().and_then(|()| child.wait());
                return Err(format!("{program} did not exit within {PATIENCE:?}"));
            }
            None => sleep(LOOK_PERIOD),
        }
    };
    // The output of these commands fits in a pipe buffer, so reading after the exit cannot deadlock.
    let read = |from: Option<&mut dyn Read>| {
        let mut text = String::new();
        let _ = from.map(|from| from.take(SAID_LIMIT).read_to_string(&mut text));
        text
    };
    let out = read(child.stdout.as_mut().map(|out| out as &mut dyn Read));
    let err = read(child.stderr.as_mut().map(|err| err as &mut dyn Read));
    let why = || format!("{program}: {}", err.lines().next().unwrap_or("failed with no output"));
    status.success().then_some(out).ok_or_else(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_missing_failing_and_hanging_commands() {
        assert!(said("no-such-program", &[]).is_err_and(|why| why.contains("no-such-program")));
        assert!(said("sh", &["-c", "echo why >&2; exit 1"]).is_err_and(|why| why == "sh: why"));
        assert!(said("sleep", &["60"]).is_err_and(|why| why.contains("did not exit")));
        assert_eq!(said("echo", &["a"]), Ok("a\n".into()));
    }
}
