//! The guard process. It exits with the control process, unless it has killed that itself and must take its place.

use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use std::{env, fs, io, thread};

use actors::Config;
use anyhow::{Context, Result};
use node_base::data_dir::state::MachineState;
use progress::{HeartbeatFile, PERIOD, Process, Role};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::activity;
use super::watcher::{Watcher, stays_open};
use crate::telemetry;

pub(super) const SUBCOMMAND: &str = "guard";

/// Holds the [`Settings`] as JSON. As arguments, they would make `pgrep -f` mistake the guard for the node.
pub(super) const SETTINGS_VARIABLE: &str = "MESH_INTERNAL_GUARD";

/// Set for a control process that a guard has started.
const REPLACEMENT_VARIABLE: &str = "MESH_INTERNAL_REPLACEMENT";

/// How long a supervisor, such as runit or a container's entry point, has to start the control process first.
const SUPERVISOR_DELAY: Duration = Duration::from_secs(3);

/// How often to check whether the killed process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the guard knows about its control process. Both run the same build.
#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    pid: i32,
    executable: PathBuf,
    data_dir: PathBuf,
    chaos_hooks: Option<PathBuf>,
    /// If so, the unit's `Restart=` decides what follows the kill.
    is_systemd_service: bool,
}

impl Settings {
    pub(super) fn of_this_process(config: &Config) -> io::Result<Self> {
        let pid = nix::unistd::getpid().as_raw();

        // A shell can inherit both variables. systemd before release 248 sets only the second.
        let is_systemd_service = match env::var("SYSTEMD_EXEC_PID") {
            Ok(started) => started == pid.to_string(),
            Err(_) => env::var_os("INVOCATION_ID").is_some() && parent_id() == 1 && !is_replacement(),
        };

        Ok(Self {
            pid,
            executable: env::current_exe()?,
            data_dir: config.data_dir.clone(),
            chaos_hooks: config.chaos_hooks.clone(),
            is_systemd_service,
        })
    }
}

/// Returns whether this process replaces a hung one, and so has the command line of a node that is already a member.
pub(crate) fn is_replacement() -> bool {
    env::var_os(REPLACEMENT_VARIABLE).is_some()
}

/// Runs the guard, if a control process has started this process as one.
pub(crate) fn guard_main() -> Option<ExitCode> {
    if env::args_os().nth(1)? != SUBCOMMAND {
        return None;
    }

    let settings = serde_json::from_str(&env::var(SETTINGS_VARIABLE).ok()?).ok()?;

    // Otherwise `top` would show the name of the link `/proc/self/exe`.
    let _ = fs::write("/proc/self/comm", "mesh-guard");
    telemetry::install_for_helper();

    let result = run(&settings).inspect_err(|error| warn!(error = telemetry::chain(error), "the guard process failed"));
    telemetry::flush();
    Some(if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Kills hung processes until the control process exits or hangs itself. In that case it kills the control process too,
/// and becomes its replacement unless a supervisor starts one.
fn run(settings: &Settings) -> Result<()> {
    let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let file = progress::shared_file().context("cannot open the heartbeat file")?;
    // Read it now, because it is gone once the process has been killed.
    let command_line = fs::read(format!("/proc/{}/cmdline", settings.pid))?;

    let control = Process { role: Role::Control, pid: settings.pid };
    let mut watcher = Watcher::new(&file, settings.chaos_hooks.clone());

    loop {
        file.beat(Role::Guard)?;

        // Any other control process has its own guard.
        let hung = watcher.find_hung(|process| *process == control || process.role != Role::Control);
        for process in hung.iter().filter(|process| **process != control) {
            watcher.kill(*process);
        }

        if hung.contains(&control) {
            break;
        }
        if !stays_open(&link, PERIOD) {
            return Ok(());
        }
    }

    let was_told_to_exit = activity::has_pending_exit(control.pid);
    if !watcher.kill(control) || was_told_to_exit || settings.is_systemd_service {
        return Ok(());
    }

    // A thread that waits for a hung disk keeps the process and its ports until the disk recovers.
    while watcher.is_running(control) {
        thread::sleep(POLL_INTERVAL);
    }
    thread::sleep(SUPERVISOR_DELAY);

    if needs_replacement(settings, &file) { become_control_process(settings, &command_line) } else { Ok(()) }
}

/// Returns whether the guard must start the node, because it is a member and nothing else has started it.
fn needs_replacement(settings: &Settings, file: &HeartbeatFile) -> bool {
    // Only a member can start again without its original command.
    if !MachineState::is_member_at(&settings.data_dir) {
        return false;
    }

    // A successor without pods has another heartbeat file, and is found by its socket.
    let has_successor = file.read().keys().any(|process| process.role == Role::Control);
    !has_successor && UnixStream::connect(settings.data_dir.join(admin_socket::SOCKET)).is_err()
}

/// Returns only on failure. The environment, working directory and output are already those of the control process.
fn become_control_process(settings: &Settings, command_line: &[u8]) -> Result<()> {
    let words = command_line.strip_suffix(&[0]).context("the command line of the control process is unknown")?;
    let mut words = words.split(|byte| *byte == 0).map(OsStr::from_bytes);

    let mut command = Command::new(&settings.executable);
    command.arg0(words.next().unwrap_or_default()).args(words).stdin(Stdio::null());
    command.env(REPLACEMENT_VARIABLE, "1").env_remove(SETTINGS_VARIABLE);

    warn!(pid = std::process::id(), "starting the node again in the background; `mesh down` stops it");
    telemetry::flush();
    Err(command.exec()).with_context(|| format!("cannot run {}", settings.executable.display()))
}
