//! Runs external commands with a timeout.

use std::io::Read;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a command may run before it is killed.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How often to poll for the command's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum output that is read, in bytes.
const OUTPUT_MAX: u64 = 64 << 10;

/// Runs a command and returns its standard output. Returns an error message if it fails or times out.
pub(super) fn output_of(program: &str, args: &[&str]) -> Result<String, String> {
    let spawned =
        Command::new(program).args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| format!("{program}: {error}"))?;
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => break status,
            None if Instant::now() >= deadline => {
                let _ = child.kill().and_then(|()| child.wait());
                return Err(format!("{program} did not exit within {TIMEOUT:?}"));
            }
            None => sleep(POLL_INTERVAL),
        }
    };
    // The output of these commands fits in a pipe buffer, so reading after the exit cannot deadlock.
    let read = |from: Option<&mut dyn Read>| {
        let mut text = String::new();
        let _ = from.map(|from| from.take(OUTPUT_MAX).read_to_string(&mut text));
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
        assert!(output_of("no-such-program", &[]).is_err_and(|why| why.contains("no-such-program")));
        assert!(output_of("sh", &["-c", "echo why >&2; exit 1"]).is_err_and(|why| why == "sh: why"));
        assert!(output_of("sleep", &["60"]).is_err_and(|why| why.contains("did not exit")));
        assert_eq!(output_of("echo", &["a"]), Ok("a\n".into()));
    }
}
