//! `mesh dataplane`: this process is the node's data plane until a signal or the control process ends it.

use actors::dataplane::{Process, Settings};
use anyhow::Result;
use net_pod::overlay::Carriage;
use supervisor::ActorSystem;
use tokio::signal::unix::{SignalKind, signal};
use tracing::debug;

use crate::cli::Here;

/// Threads beside the overlay's own: the data plane waits for the kernel most of the time.
const THREADS: usize = 2;

/// Packets go before most of what the machine computes; others still keep a quarter of each core, whatever pods send.
const NICE: &str = "-5";

/// Exit status after `mesh down`, so that systemd leaves it at that (see `packaging/mesh-dataplane.service`).
const REMOVED: i32 = 4;

/// How pods' packets travel between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Packets {
    /// Many at once through kernel and network card, where that works
    #[default]
    #[value(name = "gso", alias = "joined")]
    Joined,
    /// One by one
    Single,
    /// As QUIC datagrams, which is slow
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
    // The only provider in the binary; a second install can only mean that it is there.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // A session of its own: what ends the terminal, or the process that started this one, is not meant for it.
    match nix::unistd::setsid() {
        Ok(_) => go_first(),
        Err(error) => debug!(%error, "it leads its process group already"),
    }
    let runtime = super::long("dataplane", Some(THREADS))?;
    let system = ActorSystem::open(&runtime)?;
    let removed = runtime.block_on(serve(&system, here, by_node, packets.into()))?;
    if removed {
        std::process::exit(REMOVED);
    }
    Ok(())
}

/// Where the kernel shares processors among sessions (sched(7), "autogroup"), this one comes before others.
fn go_first() {
    if let Err(error) = std::fs::write("/proc/self/autogroup", NICE) {
        debug!(%error, "sessions are all alike");
    }
}

/// Tells whether the node is to run no data plane any more.
async fn serve(system: &ActorSystem, here: Here, by_node: bool, carriage: Carriage) -> Result<bool> {
    let mut ends = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // Both may be given relative to where this was started.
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
