//! Gives jobs to the [logger process](super::logger), and replaces a logger that has died. All methods block.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use host_fs::atomic;
use nix::fcntl::OFlag;
use parking_lot::Mutex;

use super::logger::{SHARED, SUBCOMMAND};
use super::pump::LogConfig;

/// The names of the FIFOs for stdout and stderr in a container's directory.
pub(crate) const FIFOS: [&str; 2] = ["1", "2"];

/// The name of the job in a container's directory.
const JOB: &str = "log.json";

/// How long a logger may take to open a log, even on a slow disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

type Connection = BufReader<UnixStream>;

/// The log jobs of one node.
#[derive(Debug)]
pub(crate) struct LogJobs {
    program: PathBuf,
    /// Holds a directory for each container.
    root: PathBuf,
    /// The logger that takes new jobs. The lock also orders starting, resuming and finishing a job.
    logger: Mutex<Option<Connection>>,
    inherited: Once,
}

impl LogJobs {
    pub(crate) fn new(program: PathBuf, root: PathBuf) -> Arc<Self> {
        Arc::new(Self { program, root, logger: Mutex::default(), inherited: Once::new() })
    }

    /// Returns once a logger has opened the container's FIFOs and log. It is safe to repeat.
    pub(crate) fn start(self: &Arc<Self>, dir: &Path, config: &LogConfig) -> io::Result<()> {
        let mut logger = self.logger.lock();

        let job = dir.join(JOB);
        if !job.exists() {
            atomic::write_unsynced(&job, &serde_json::to_vec(config)?, 0o644)?;
        }

        self.submit(&mut logger, &job)
    }

    /// Restarts the jobs that no logger holds. Until then their output waits in the pipes.
    pub(crate) fn resume(self: &Arc<Self>) {
        let mut logger = self.logger.lock();
        let Ok(dirs) = fs::read_dir(&self.root) else { return };

        let jobs: Vec<PathBuf> = dirs.flatten().map(|dir| dir.path().join(JOB)).collect();

        for job in &jobs {
            // Closing would not release the lock while another thread is between fork and exec.
            let is_orphaned = File::open(job).is_ok_and(|file| file.try_lock().is_ok() && file.unlock().is_ok());
            if is_orphaned && let Err(error) = self.submit(&mut logger, job) {
                tracing::warn!(%error, job = %job.display(), "cannot resume a container's log");
            }
        }

        self.inherited.call_once(|| self.watch_inherited(jobs));
    }

    /// Starts a thread that resumes these jobs if their logger dies. The logger of an earlier Mesh process is not a
    /// child of this one, so only the release of a job's lock shows that it has died.
    fn watch_inherited(self: &Arc<Self>, paths: Vec<PathBuf>) {
        let jobs = Arc::downgrade(self);

        // Without the thread, the next listing of the containers resumes the jobs.
        let _ = thread::Builder::new().name("logger".into()).spawn(move || {
            for path in paths {
                let released = File::open(&path).and_then(|job| job.lock().and_then(|()| job.unlock()));
                if released.is_ok()
                    && path.exists()
                    && let Some(jobs) = jobs.upgrade()
                {
                    jobs.resume();
                }
            }
        });
    }

    /// Ends the job of a container that has no task, and waits until its output is written.
    pub(crate) fn finish(&self, dir: &Path) -> io::Result<()> {
        let logger = self.logger.lock();
        let job = File::open(dir.join(JOB));

        // Usually the job is done, and there is neither a file nor a reader.
        let _ = fs::remove_file(dir.join(JOB));
        for name in FIFOS {
            // This ends a stream that the shim never opened.
            let _ = OpenOptions::new().write(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(dir.join(name));
        }
        // The wait below can be long, and must not hold up other containers' jobs.
        drop(logger);

        // The logger holds the job's lock until it has written all output.
        if let Ok(job) = job {
            job.lock()?;
        }

        Ok(())
    }

    /// Sends a job to the current logger, or to a new one if that does not respond.
    fn submit(self: &Arc<Self>, logger: &mut Option<Connection>, job: &Path) -> io::Result<()> {
        // The outer error means that the logger is unreachable. `failure` is its message if only this job failed.
        let failure = match logger.as_mut().map(|connection| request(connection, job)) {
            Some(Ok(failure)) => failure,
            None | Some(Err(_)) => {
                // Closing the connection lets a logger that is still alive exit once its jobs are done.
                *logger = None;
                let (connection, failure) = self.spawn(job)?;
                *logger = Some(connection);
                failure
            }
        };

        failure.map_or(Ok(()), |message| Err(io::Error::other(message)))
    }

    /// Starts a logger with its first job. Returns the connection to it, and the logger's error message if the job
    /// failed. The logger has its own process group, so that signals to Mesh do not reach it.
    fn spawn(self: &Arc<Self>, job: &Path) -> io::Result<(Connection, Option<String>)> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let theirs = OwnedFd::from(theirs);

        let mut command = Command::new(&self.program);
        progress::share_with(&mut command);

        let mut child = command
            .args([SUBCOMMAND, SHARED])
            .process_group(0)
            .stdin(theirs.try_clone()?)
            .stdout(theirs)
            .stderr(Stdio::null())
            .spawn()?;
        // The command holds the logger's end, which would hide its exit.
        drop(command);

        let mut connection = BufReader::new(ours);
        let response = request(&mut connection, job);

        // Replacing a logger that never worked would be a busy loop.
        let has_worked = response.is_ok();
        let jobs = Arc::downgrade(self);
        thread::Builder::new().name("logger".into()).spawn(move || {
            let Ok(status) = child.wait() else { return };
            if has_worked
                && !status.success()
                && let Some(jobs) = jobs.upgrade()
            {
                tracing::warn!(%status, "the container logger died; starting another");
                jobs.resume();
            }
        })?;

        Ok((connection, response?))
    }
}

/// Sends a job, and returns the logger's error message if it could not start the job.
fn request(connection: &mut Connection, job: &Path) -> io::Result<Option<String>> {
    writeln!(connection.get_mut(), "{}", serde_json::to_string(job)?)?;

    let mut response = String::new();
    if connection.read_line(&mut response)? == 0 {
        return Err(io::Error::other("the logger process exited"));
    }

    Ok(serde_json::from_str(&response)?)
}
