//! `mesh dataplane`: runs the node's data plane until a signal or the control process stops it.

use actors::dataplane::{Process, Settings};
use anyhow::Result;
use net_pod::overlay::Carriage;
use supervisor::ActorSystem;
use tokio::signal::unix::{SignalKind, signal};
use tracing::debug;

use crate::cli::Here;

/// Runtime threads, in addition to the overlay's own. The data plane mostly waits for the kernel.
const THREADS: usize = 2;

/// The autogroup nice value. It prioritizes packet forwarding, but leaves other processes a quarter of each core
/// however much pods send.
const NICE: &str = "-5";

/// The exit status after `mesh down`, which tells systemd not to restart the unit. See
/// `packaging/mesh-dataplane.service`.
const REMOVED: i32 = 4;

/// How the overlay sends pod packets between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Packets {
    /// Send packets in batches, using segmentation offload where it is available
    #[default]
    #[value(name = "gso", alias = "joined")]
    Joined,
    /// Send each packet separately
    Single,
    /// Send packets as QUIC datagrams. This is slow
    #[value(name = "quic", alias = "datagrams")]
    Datagrams,
}

impl Packets {
    /// Returns the mode given under either name of the flag, or the default.
    pub(crate) fn choose(current: Option<Self>, legacy: Option<Self>) -> Result<Self> {
        let (current, legacy) =
            (("--overlay-mode (MESH_OVERLAY_MODE)", current), ("--packets (MESH_PODS_PACKETS)", legacy));
        Ok(crate::legacy::either(current, legacy)?.unwrap_or_default())
    }
}

impl From<Packets> for Carriage {
    fn from(packets: Packets) -> Self {
        match packets {
            Packets::Joined => Self::Joined,
            Packets::Single => Self::Single,
            Packets::Datagrams => Self::Quic,
        }
    }
}

/// Runs the data plane.
pub(crate) fn run(here: Here, by_node: bool, packets: Packets) -> Result<()> {
    // This is the only provider in the binary, so an error only means that it is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // Start a new session, so that signals for the terminal or the parent process do not reach the data plane.
    match nix::unistd::setsid() {
        Ok(_) => go_first(),
        Err(error) => debug!(%error, "cannot start a new session; the process already leads its process group"),
    }
    let runtime = super::long("dataplane", Some(THREADS))?;
    let system = ActorSystem::open(&runtime)?;
    let removed = runtime.block_on(serve(&system, here, by_node, packets.into()))?;
    if removed {
        std::process::exit(REMOVED);
    }
    Ok(())
}

/// Raises this session's CPU priority, if the kernel schedules by session. See "autogroup" in sched(7).
fn go_first() {
    if let Err(error) = std::fs::write("/proc/self/autogroup", NICE) {
        debug!(%error, "cannot raise the autogroup priority");
    }
}

/// Runs until stopped. Returns whether the data plane should stay down.
async fn serve(system: &ActorSystem, here: Here, by_node: bool, carriage: Carriage) -> Result<bool> {
    let mut ends = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // Both directories may be relative to the working directory.
    let settings =
        Settings { data_dir: std::path::absolute(here.data_dir)?, state_dir: std::path::absolute(here.state_dir)? };
    let process = Process::start(system, settings, by_node, carriage).await?;
    tokio::select! {
        () = process.asked_to_end() => {}
        _ = ends.0.recv() => {}
        _ = ends.1.recv() => {}
    }
    Ok(process.stop().await)
}
