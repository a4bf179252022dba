//! The heartbeats with which each long-lived process of a node shows that it makes progress (ADR 158).
//!
//! A process registers its runtimes with [`respond`], and its blocking loops as a [`WatchedThread`]. While none of them
//! is stuck, it counts up in the node's [`HeartbeatFile`]. `mesh guard` replaces a process whose count stands still.

mod file;
mod threads;

use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

pub use file::{FILE, HeartbeatFile, Heartbeats, Process, Role};
pub use threads::{Busy, WatchedThread, respond};
use tracing::warn;

/// The interval between heartbeats. Each one wakes every watched runtime.
pub const PERIOD: Duration = Duration::from_secs(10);

/// Passes the file's path to a helper process. The executable may be of an older release, which would reject a flag.
const FILE_VARIABLE: &str = "MESH_INTERNAL_HEARTBEATS";

/// The file stays open for the life of the process, because closing it would withdraw the heartbeats.
static OWN_FILE: OnceLock<HeartbeatFile> = OnceLock::new();

/// Starts the heartbeats of this process. Call it at most once.
///
/// # Errors
/// Fails if the file cannot be locked, or the thread cannot be started.
pub fn start(file: HeartbeatFile, role: Role) -> io::Result<&'static HeartbeatFile> {
    let file = OWN_FILE.get_or_init(|| file);

    // The thread comes first, because a process that has sent only one heartbeat would be killed.
    thread::Builder::new().name("heartbeat".into()).spawn(move || beat_while_progressing(file, role))?;
    file.beat(role)?;
    Ok(file)
}

/// Lets a helper process find the file of this process.
pub fn share_with(helper: &mut Command) {
    if let Some(file) = OWN_FILE.get() {
        helper.env(FILE_VARIABLE, file.path());
    }
}

/// Opens the file that the parent passed with [`share_with`].
///
/// # Errors
/// Fails with `NotFound` if the parent passed none.
pub fn shared_file() -> io::Result<HeartbeatFile> {
    let path = std::env::var_os(FILE_VARIABLE).ok_or(io::ErrorKind::NotFound)?;
    HeartbeatFile::open(Path::new(&path))
}

/// Starts the heartbeats of a helper process, if possible. A helper that is not watched still does its job.
pub fn start_in_helper(role: Role) {
    let _ = shared_file().and_then(|file| start(file, role));
}

fn beat_while_progressing(file: &HeartbeatFile, role: Role) {
    let mut was_stuck = false;

    loop {
        thread::sleep(clock::until_tick(PERIOD));

        let stuck = threads::find_stuck();
        if stuck.is_empty() {
            // This fails only if the kernel is out of memory, and the next heartbeat makes up for it.
            let _ = file.beat(role);
        } else if !was_stuck {
            warn!(threads = ?stuck, "threads have made no progress for {PERIOD:?}");
        }
        was_stuck = !stuck.is_empty();
    }
}
