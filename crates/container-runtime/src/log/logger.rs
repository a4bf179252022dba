//! The logger process, which writes the logs of many containers and outlives the process that started it. See ADR 110.
//!
//! A job is a file that holds a [`LogConfig`]. The logger reads the paths of jobs from stdin, one JSON string per line,
//! and responds to each with `null` or an error message. It keeps a job locked until the container's output ends, and
//! then removes it. It exits when stdin is closed and all its jobs are done.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::thread::{self, Scope};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};

use super::pump::{LogConfig, Pump};
use crate::helper::close_inherited;

/// The logger's subcommand name.
pub(crate) const SUBCOMMAND: &str = "logger";

/// The argument that makes it read jobs from stdin.
pub(super) const SHARED: &str = "--shared";

/// A logger that containerd started signals readiness on this descriptor.
const READY: &str = "/proc/self/fd/5";

/// Implements `<program> logger <argument>`.
pub(crate) fn logger_main(argument: &str) -> io::Result<()> {
    // At shutdown, the logger is signalled together with the containers, but must still write their last lines.
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().collect::<SigSet>().thread_block()?;
    if argument == SHARED { serve_jobs() } else { serve_one(argument) }
}

/// Reads jobs from stdin, one JSON value per line, and starts each. Responds on stdout with `null` or an error message.
/// Returns once stdin is closed and all jobs have ended.
fn serve_jobs() -> io::Result<()> {
    close_inherited()?;
    progress::start_in_helper(progress::Role::Logger);

    // A container takes five descriptors.
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;

    thread::scope(|scope| {
        for line in io::stdin().lines() {
            let job = serde_json::from_str(&line?)?;
            let error = start_job(scope, job).err().map(|error| error.to_string());
            writeln!(io::stdout(), "{}", serde_json::to_string(&error)?)?;
        }
        Ok(())
    })
}

/// Starts a thread for a job, unless the job is running or done.
fn start_job<'scope>(scope: &'scope Scope<'scope, '_>, path: PathBuf) -> io::Result<()> {
    let job = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };

    // A logger removes a finished job before it unlocks it, so a job that is unlocked and gone is done.
    match job.try_lock() {
        Ok(()) if path.exists() => {}
        Ok(()) | Err(TryLockError::WouldBlock) => return Ok(()),
        Err(TryLockError::Error(error)) => return Err(error),
    }

    let config = serde_json::from_str(&io::read_to_string(&job)?)?;
    let pump = Pump::open(&config)?;
    let run = move || {
        // After an error, the job stays and is resumed.
        let _ = pump.run().and_then(|()| fs::remove_file(&path));
        drop(job);
    };

    thread::Builder::new().spawn_scoped(scope, run).map(drop)
}

/// Serves one container. Release 0.1.0 starts loggers this way, and runs this binary during an upgrade.
fn serve_one(config: &str) -> io::Result<()> {
    let invalid = "invalid logger configuration; this command is internal and is started by mesh";
    let config: LogConfig =
        serde_json::from_str(config).map_err(|_| io::Error::new(ErrorKind::InvalidInput, invalid))?;

    let pump = Pump::open(&config)?;
    if config.input.is_none() {
        fs::write(READY, [0])?;
    }

    pump.run()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_argument() {
        for wrong in ["", "{}", r#"{"path":"/x","bytesMax":1,"filesMax":1,"more":1}"#] {
            assert_eq!(serve_one(wrong).map_err(|error| error.kind()), Err(ErrorKind::InvalidInput), "{wrong}");
        }
    }
}
