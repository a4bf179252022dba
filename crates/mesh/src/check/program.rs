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

/// Why a command gave no output.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProgramError {
    /// It is not installed, or it exited with an error.
    Failed,
    /// It was killed after its timeout.
    TimedOut,
}

/// Runs a command and returns its standard output.
pub(super) fn output_of(program: &str, args: &[&str]) -> Result<String, ProgramError> {
    output_within(program, args, TIMEOUT)
}

/// Like [`output_of`], with another timeout.
pub(super) fn output_within(program: &str, args: &[&str], limit: Duration) -> Result<String, ProgramError> {
    let spawned =
        Command::new(program).args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = spawned.map_err(|_| ProgramError::Failed)?;

    let deadline = Instant::now() + limit;
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => break,
            Ok(Some(_)) | Err(_) => return Err(ProgramError::Failed),
            Ok(None) if Instant::now() >= deadline => {
                let _ = child.kill().and_then(|()| child.wait());
                return Err(ProgramError::TimedOut);
            }
            Ok(None) => sleep(POLL_INTERVAL),
        }
    }

    // The output of these commands fits in a pipe buffer, so reading after the exit cannot deadlock.
    let mut output = Vec::new();
    let stdout = child.stdout.ok_or(ProgramError::Failed)?;
    stdout.take(OUTPUT_MAX).read_to_end(&mut output).map_err(|_| ProgramError::Failed)?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_missing_failing_and_hanging_commands() {
        assert_eq!(output_of("no-such-program", &[]), Err(ProgramError::Failed));
        assert_eq!(output_of("false", &[]), Err(ProgramError::Failed));
        assert_eq!(output_within("sleep", &["60"], Duration::ZERO), Err(ProgramError::TimedOut));
        assert_eq!(output_of("echo", &["a"]), Ok("a\n".into()));
    }
}
