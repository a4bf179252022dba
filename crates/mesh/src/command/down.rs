//! `mesh down`: ends the control process, then the data plane. What does not run is as good.

use std::path::Path;
use std::time::Duration;

use actors::dataplane::{build, launch};
use anyhow::{Result, bail};
use net_pod::dataplane::{LinkError, connect};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::admin::{Down, Request, client};
use crate::cli::Here;
use crate::places::Places;
use crate::text::Output;

/// How long the control process may take: requests drain, then leadership is handed over.
const PATIENCE: Duration = Duration::from_secs(45);

/// Between two looks for a process that is ending; it is not our child, so there is no event to wait for.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// Ends both.
pub(crate) async fn run(output: Output, here: Here) -> Result<()> {
    let mut state_dir = here.state_dir;
    // A data plane that runs here may be that of another node.
    let runs_pods = Places::find(&here.data_dir).is_none_or(|places| places.containerd.is_some());
    let mut name = None;
    let mut words = match halt(&here.data_dir).await? {
        Some(down) => {
            state_dir = down.state_dir;
            format!("node {} is down; it stays a member", name.insert(down.name))
        }
        None => format!("mesh does not run at {}", here.data_dir.display()),
    };
    let dataplane = runs_pods && end_dataplane(&state_dir).await?;
    if dataplane {
        words += "\nits data plane is down";
    }
    output.tell(&json!({ "name": name, "dataplane": dataplane }), words)
}

/// Ends the control process, if it runs.
pub(super) async fn halt(data_dir: &Path) -> Result<Option<Down>> {
    if !client::running(data_dir).await? {
        return Ok(None);
    }
    let down: Down = client::ask(data_dir, &Request::Down).await?;
    ended(down.pid).await?;
    Ok(Some(down))
}

/// Ends the data plane and takes away what it put into the kernel; whether there was one.
pub(super) async fn end_dataplane(state_dir: &Path) -> Result<bool> {
    match connect(state_dir, build()).await {
        Ok(link) => {
            launch::end(link, state_dir, true).await?;
            Ok(true)
        }
        Err(LinkError::Absent(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Whether a process runs. One that has ended may be listed for as long as its parent does not ask for its exit code.
fn runs(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    // The name in front may hold anything.
    stat.is_ok_and(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X'])))
}

/// Waits for the end of a process that was told to.
pub(super) async fn ended(pid: u32) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while runs(pid) {
        if Instant::now() >= deadline {
            bail!("mesh (process {pid}) was told to end and still runs after {PATIENCE:?}");
        }
        sleep(LOOK_PERIOD).await;
    }
    Ok(())
}
