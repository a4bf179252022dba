//! Ensures that a data plane of this build is running, and connects to it.
//!
//! The data plane is the same executable, run in its own session with its own log, so it survives the control process.
//! A data plane of another build is stopped by its successor, and its kernel state stays in place. If a
//! supervisor runs the data plane (`packaging/mesh-dataplane.service`), the control process starts one only if the
//! supervisor does not.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use net_pod::dataplane::{DataplaneCommand, Link, LinkError, connect};
use tokio::process::Command;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{Settings, build};

/// Name of the data plane's log file in the data directory.
pub const LOG: &str = "dataplane.log";

/// Marker file in the state directory, present if an external supervisor runs the data plane.
pub const SUPERVISED: &str = "dataplane.supervised";

/// Flag passed to a data plane that the control process starts.
const BY_NODE: &str = "--by-node";

/// A log larger than this many bytes is rotated at the next start. It grows slowly but without bound.
const LOG_LIMIT: u64 = 16 << 20;

/// Timeout for the data plane to respond or to exit.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a new data plane to respond, which includes starting DNS and waiting for its predecessor to exit.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval for polling the socket of a starting or exiting data plane. There is no event to wait for.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Suffix of the path of an executable that was replaced (proc(5), `/proc/pid/exe`).
const REPLACED: &str = " (deleted)";

/// An error while starting or connecting to the data plane.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// Communication with the running data plane failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The process could not be spawned.
    #[error("the data plane could not be started")]
    Start(#[source] io::Error),
    /// The process exited during startup.
    #[error("the data plane exited during startup, {status}: see {}", log.display())]
    Exited {
        /// The exit status.
        status: std::process::ExitStatus,
        /// Path of its log file.
        log: PathBuf,
    },
    /// The old data plane does not exit.
    #[error("the data plane of build {0} does not exit; kill it")]
    Stuck(String),
}

/// Connects to the data plane. Starts one if none is running, and replaces one of another build.
///
/// # Errors
/// See [`LaunchError`].
pub async fn connected(settings: &Settings) -> Result<Link, LaunchError> {
    match connect(&settings.state_dir, build()).await {
        Ok(link) if link.build == build() => return Ok(link),
        // Normally the new data plane stops the old one once both serve DNS. Under a supervisor, the old one must exit
        // first.
        Ok(link) => {
            info!(theirs = link.build, ours = build(), "replacing a data plane of another build");
            if supervised(settings) {
                stop(link, &settings.state_dir, false).await?;
            }
        }
        Err(LinkError::Absent(_)) => {}
        Err(error) => return Err(error.into()),
    }

    match wait_for_supervisor(settings).await {
        Some(link) => Ok(link),
        None => start(settings).await,
    }
}

fn supervised(settings: &Settings) -> bool {
    settings.state_dir.join(SUPERVISED).exists()
}

/// Waits for the external supervisor, if there is one, to start the data plane.
async fn wait_for_supervisor(settings: &Settings) -> Option<Link> {
    if !supervised(settings) {
        return None;
    }

    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        match connect(&settings.state_dir, build()).await {
            Ok(link) if link.build == build() => return Some(link),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
    None
}

/// Asks a data plane to stop and waits until it has exited.
///
/// # Errors
/// See [`LaunchError`].
pub async fn stop(mut link: Link, state_dir: &Path, remove: bool) -> Result<(), LaunchError> {
    let old_build = link.build.clone();
    link.send(DataplaneCommand::Stop { remove }).await?;

    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if matches!(connect(state_dir, build()).await, Err(LinkError::Absent(_))) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(LaunchError::Stuck(old_build))
}

/// Spawns a data plane, and waits until it responds in place of any earlier one.
async fn start(settings: &Settings) -> Result<Link, LaunchError> {
    let executable = executable().map_err(LaunchError::Start)?;
    let path = settings.data_dir.join(LOG);
    let log = open_log(&path).map_err(LaunchError::Start)?;

    let mut command = Command::new(executable);
    command.arg("dataplane").arg("--data-dir").arg(&settings.data_dir).arg("--state-dir").arg(&settings.state_dir);
    command.arg(BY_NODE);
    if let Some(hooks) = &settings.chaos_hooks {
        // Not a flag, because the executable may have been replaced with an older release that would reject it.
        command.env("MESH_CHAOS_HOOKS", hooks);
    }
    command.stdin(Stdio::null()).stdout(log.try_clone().map_err(LaunchError::Start)?).stderr(log);
    let mut child = command.spawn().map_err(LaunchError::Start)?;
    info!(pid = child.id(), log = %path.display(), "the data plane was started");

    let deadline = Instant::now() + TAKEOVER_TIMEOUT;
    let link = loop {
        let late = Instant::now() > deadline;
        match connect(&settings.state_dir, build()).await {
            Ok(link) if link.build == build() => break link,
            Ok(old) if late => return Err(LaunchError::Stuck(old.build)),
            Err(LinkError::Absent(_)) if !late => {}
            Err(error) => return Err(error.into()),
            // The old data plane still has the socket.
            Ok(_) => {}
        }

        if let Some(status) = child.try_wait().map_err(LaunchError::Start)? {
            return Err(LaunchError::Exited { status, log: path });
        }
        sleep(POLL_INTERVAL).await;
    };

    // Reap the child so that it does not remain a zombie.
    tokio::spawn(async move {
        match child.wait().await {
            Ok(status) => warn!(%status, "the data plane exited"),
            Err(error) => warn!(%error, "failed to wait for the data plane process"),
        }
    });
    Ok(link)
}

/// Returns the path of this executable, or of the file that has replaced it.
pub(crate) fn executable() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let name = path.as_os_str().to_string_lossy();
    Ok(name.strip_suffix(REPLACED).map_or(path.clone(), |name| OsString::from(name).into()))
}

fn open_log(path: &Path) -> io::Result<File> {
    if std::fs::metadata(path).is_ok_and(|file| file.len() > LOG_LIMIT) {
        std::fs::rename(path, path.with_extension("log.1"))?;
    }

    // `O_CREAT` waits for a frozen file system even if the file exists.
    let mut options = OpenOptions::new();
    options.append(true).open(path).or_else(|_| options.create(true).mode(0o600).open(path))
}
