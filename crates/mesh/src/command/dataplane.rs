//! `mesh dataplane`: runs the node's data plane until a signal or the control process stops it.

use std::path::PathBuf;

use actors::dataplane::Process;
use anyhow::Result;
use dataplane::Settings;
use net_pod::overlay::TransportMode;
use progress::{HeartbeatFile, Role};
use supervisor::ActorSystem;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{debug, warn};

use crate::cli::DirArgs;

/// Threads for the actors, which mostly wait for the kernel. The overlay and the ingress (ADR 143) have their own.
const THREADS: usize = 2;

/// The autogroup nice value. It prioritizes packet forwarding, but leaves other processes a quarter of each core
/// however much pods send.
const NICE: &str = "-5";

/// The exit status after `mesh down`, which tells systemd not to restart the unit. See
/// `packaging/mesh-dataplane.service`.
const REMOVED: i32 = 4;

/// How the overlay sends pod packets between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OverlayMode {
    /// Send packets in Mesh's own format, in batches. This is the fastest mode
    #[value(name = "gso", alias = "joined")]
    Joined,
    /// Send packets in Mesh's own format, one at a time
    Single,
    /// Send packets as QUIC datagrams
    #[value(name = "quic", alias = "datagrams")]
    Datagrams,
}

impl OverlayMode {
    /// The variable through which `mesh up` and `mesh join` pass the mode to the data plane.
    pub(crate) const VARIABLE: &str = "MESH_OVERLAY_MODE";

    /// Returns the mode that a data plane would read from this process's environment.
    pub(crate) fn from_environment() -> Result<Option<Self>> {
        Self::choose(Self::from_variable(Self::VARIABLE)?, Self::from_variable("MESH_PODS_PACKETS")?)
    }

    fn from_variable(name: &str) -> Result<Option<Self>> {
        let Some(value) = std::env::var_os(name) else { return Ok(None) };
        let value = value.to_string_lossy();

        match <Self as clap::ValueEnum>::from_str(&value, false) {
            Ok(mode) => Ok(Some(mode)),
            Err(_) => anyhow::bail!("{name}={value:?}: set it to quic, gso or single, or unset it"),
        }
    }

    /// Returns the mode given under either name of the flag, if any.
    pub(crate) fn choose(current: Option<Self>, legacy: Option<Self>) -> Result<Option<Self>> {
        crate::legacy::either(
            ("--overlay-mode (MESH_OVERLAY_MODE)", current),
            ("--packets (MESH_PODS_PACKETS)", legacy),
        )
    }
}

impl From<OverlayMode> for TransportMode {
    fn from(packets: OverlayMode) -> Self {
        match packets {
            OverlayMode::Joined => Self::Joined,
            OverlayMode::Single => Self::Single,
            OverlayMode::Datagrams => Self::Quic,
        }
    }
}

/// Runs the data plane.
pub(crate) fn run(
    here: DirArgs,
    by_node: bool,
    chaos_hooks: Option<PathBuf>,
    packets: Option<OverlayMode>,
) -> Result<()> {
    // Start a new session, so that signals for the terminal or the parent process do not reach the data plane.
    match nix::unistd::setsid() {
        Ok(_) => raise_priority(),
        Err(error) => debug!(%error, "cannot start a new session; the process already leads its process group"),
    }

    let runtime = super::daemon_runtime("dataplane", Some(THREADS))?;
    let system = ActorSystem::open(&runtime)?;
    let stays_down = runtime.block_on(serve(&system, here, by_node, chaos_hooks, packets.map(Into::into)))?;
    if stays_down {
        // `exit` bypasses the flush in `main`.
        crate::telemetry::flush();
        std::process::exit(REMOVED);
    }
    Ok(())
}

/// Raises this session's CPU priority, if the kernel schedules by session. See "autogroup" in sched(7).
fn raise_priority() {
    if let Err(error) = std::fs::write("/proc/self/autogroup", NICE) {
        debug!(%error, "cannot raise the autogroup priority");
    }
}

/// Runs until stopped. Returns whether the data plane should stay down.
async fn serve(
    system: &ActorSystem,
    here: DirArgs,
    by_node: bool,
    chaos_hooks: Option<PathBuf>,
    transport_mode: Option<TransportMode>,
) -> Result<bool> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;

    // Both directories may be relative to the working directory.
    let settings = Settings {
        data_dir: std::path::absolute(here.data_dir)?,
        state_dir: std::path::absolute(here.state_dir)?,
        chaos_hooks,
    };

    tokio::spawn(progress::respond("dataplane"));
    let heartbeats = HeartbeatFile::in_directory(&settings.state_dir);
    if let Err(error) = heartbeats.and_then(|file| progress::start(file, Role::Dataplane)) {
        warn!(%error, "cannot send heartbeats; the data plane will not be replaced if it hangs");
    }

    let process = Process::start(system, settings, by_node, transport_mode).await?;
    tokio::select! {
        () = process.stop_requested() => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }

    Ok(process.stop().await)
}
