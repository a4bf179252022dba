//! `mesh down`: stops the control process, then the data plane. Succeeds if they are already stopped.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use admin_protocol::{Down, Request};
use anyhow::{Context, Result, bail};
use api_json::json;
use cli_common::text::Output;
use dataplane::{build, launch, persist};
use net_pod::cleanup;
use net_pod::dataplane::{LinkError, connect};
use tokio::time::{Instant, sleep};

use crate::cli::DirArgs;
use crate::host_paths::HostPaths;
use crate::systemd::{self, NODE_UNIT};

/// How long the control process may take to drain requests and transfer leadership.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(45);

/// How often to poll for the process's exit. It is not a child of this process, so it cannot be waited for.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Stops both processes.
pub(crate) async fn run(output: Output, here: DirArgs) -> Result<()> {
    let mut state_dir = here.state_dir;
    // If this node runs no pods, a data plane on this machine belongs to another node.
    let runs_pods = HostPaths::find(&here.data_dir).is_none_or(|paths| paths.containerd.is_some());

    let mut name = None;
    let mut message = match halt(&here.data_dir).await? {
        Some(down) => {
            state_dir = down.state_dir;
            format!("node {} is down; it is still a member of the cluster", name.insert(down.name))
        }
        // Otherwise the node would come up later, when its disk or address arrives.
        None if systemd::manages(&here.data_dir) && NODE_UNIT.is_started() => {
            NODE_UNIT.run("stop")?;
            format!("stopped {NODE_UNIT}, which was trying to start the node")
        }
        None => format!("mesh is not running at {}", here.data_dir.display()),
    };

    let was_dataplane_running = runs_pods && stop_dataplane(&state_dir).await?;
    if was_dataplane_running {
        message += "\nits data plane is down";
    } else if runs_pods && let Some(node) = persist::node(&here.data_dir) {
        cleanup::remove_abandoned(&node).await.context("failed to remove the data plane's routes and rules")?;
    }

    output.print(&json!({ "name": name, "dataplane": was_dataplane_running }), message)
}

/// Stops the control process, if it is running.
pub(super) async fn halt(data_dir: &Path) -> Result<Option<Down>> {
    if !admin_socket::running(data_dir).await? {
        return Ok(None);
    }

    let down: Down = admin_socket::call(data_dir, &Request::Down).await?;
    wait_for_exit(down.pid).await?;
    Ok(Some(down))
}

/// Stops the data plane and removes its kernel state. Returns whether it was running.
pub(super) async fn stop_dataplane(state_dir: &Path) -> Result<bool> {
    match connect(state_dir, build()).await {
        Ok(link) => {
            launch::stop(link, state_dir, true).await?;
            Ok(true)
        }
        Err(LinkError::Absent(_)) => Ok(false),
        Err(LinkError::Socket { path, source }) if source.kind() == ErrorKind::PermissionDenied => {
            bail!("cannot connect to the data plane at {}: {source}; run this command as root", path.display())
        }
        Err(error) => Err(error.into()),
    }
}

fn is_running(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| has_threads(&stat))
}

/// Returns whether a `proc_pid_stat(5)` line shows a thread that has not exited.
///
/// A zombie stays in `/proc` until its parent reaps it. The state is that of the main thread, though, and the process
/// keeps its locks and sockets until the others have exited too.
fn has_threads(stat: &str) -> bool {
    /// The fields between the state and the number of threads.
    const BETWEEN: usize = 16;

    // The command name comes before the state and may contain any character.
    let Some((_, rest)) = stat.rsplit_once(") ") else { return false };
    let mut fields = rest.split(' ');
    let is_zombie = matches!(fields.next(), Some("Z" | "X"));
    let threads = fields.nth(BETWEEN).and_then(|threads| threads.parse::<u32>().ok());
    !is_zombie || threads.is_some_and(|threads| threads > 1)
}

/// Waits for a process to exit.
pub(super) async fn wait_for_exit(pid: u32) -> Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while is_running(pid) {
        if Instant::now() >= deadline {
            bail!("mesh (process {pid}) is still running {STOP_TIMEOUT:?} after it was asked to stop");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_is_running_until_its_last_thread_has_exited() {
        let rows = [("S", 1, true), ("R", 9, true), ("Z", 3, true), ("Z", 1, false), ("X", 0, false)];
        for (state, threads, expected) in rows {
            let stat = format!("7 (a) Z (b) {state} 5 7 7 0 -1 4194560 90 0 0 0 4 2 0 0 20 0 {threads} 0 12345 0 0");
            assert_eq!(has_threads(&stat), expected, "{stat}");
        }
        assert!(is_running(std::process::id()));
    }
}
