//! The encrypted pod overlay network. Packets enter a TUN device and are sent, encrypted, to the node that owns their
//! destination.
//!
//! Each pair of nodes keeps a QUIC connection, which authenticates them. Packets are its datagrams (RFC 9221), or are
//! encrypted with keys exported from it and sent alongside it from the same port. See [`TransportMode`]. Lost packets
//! are not retransmitted.
//!
//! The overlay has its own endpoint and threads, so that heavy pod traffic cannot delay heartbeats. Services and
//! network policies are implemented elsewhere.

mod connect;
mod datagrams;
mod device;
mod engine;
mod fences;
mod fragment;
pub(crate) mod fuzz;
mod greeting;
mod gro;
mod headers;
mod liveness;
mod offload;
mod outbox;
pub(crate) mod packet;
mod packet_thread;
mod path_mtu;
mod peers;
mod port;
mod probe;
#[cfg(test)]
mod properties;
mod quality;
mod quic;
mod receive;
mod routes;
mod sealed;
mod segment;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod too_big;
mod transport;
mod tunnel;
mod uplink;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::{io, thread};

pub use device::OVERLAY_LINK;
use engine::Engine;
pub use fences::SharedFences;
use ipnet::IpNet;
use net_cluster::cipher::Cipher;
use net_cluster::tls::TlsError;
use net_cluster::{BindError, Identity, KeyFingerprint, NodeId, Router};
pub(crate) use outbox::packets_per_batch;
use packet_thread::PacketThread;
pub use quality::{FitnessExchange, PathQuality};
use tokio::sync::{oneshot, watch};
use tracing::error;

/// The minimum IPv6 link MTU (RFC 8200 §5), which also applies to pods.
const MTU_MIN: u16 = 1280;

/// Configuration of an [`Overlay`].
#[derive(Clone, Debug)]
pub struct OverlayConfig {
    /// The overlay's UDP listen address.
    pub listen: SocketAddr,
    /// This node's identity. Peers authenticate it by its key, so no cluster certificate is needed.
    pub identity: Arc<Identity>,
    /// This node's pod CIDRs, at most one per IP family.
    pub ranges: Vec<IpNet>,
    /// This node's overlay addresses, at most one per IP family. See [`crate::pod::overlay_address`].
    pub addresses: Vec<IpAddr>,
    /// The pod MTU in bytes. At least 1280.
    pub mtu: u16,
    /// The transport mode.
    pub mode: TransportMode,
    /// The preferred cipher. A tunnel uses ChaCha20 if either end prefers it.
    pub cipher: Cipher,
    /// The local addresses that each peer must not exchange packets with.
    pub fences: SharedFences,
    /// The fitness that heartbeats carry, and what those of the peers show.
    pub fitness: FitnessExchange,
}

/// How pod packets are sent. A tunnel uses QUIC if either end chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportMode {
    /// Mesh's own format, batched with GSO and GRO. Falls back automatically if offload does not work.
    Joined,
    /// Mesh's own format, sent one at a time.
    Single,
    /// QUIC datagrams, batched like [`Self::Joined`].
    Quic,
}

impl TransportMode {
    /// Returns the name that users know.
    pub fn name(self) -> &'static str {
        match self {
            Self::Joined => "gso",
            Self::Single => "single",
            Self::Quic => "quic",
        }
    }
}

/// Another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverlayPeer {
    /// The node ID.
    pub id: NodeId,
    /// The fingerprint of the node's key.
    pub key: KeyFingerprint,
    /// The node's overlay UDP addresses, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// The node's pod CIDRs, which include its overlay addresses.
    pub pod_ranges: Vec<IpNet>,
}

/// Whether a peer is reachable from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathState {
    /// The peer has neither responded nor timed out since this node started.
    Unknown,
    /// The peer's packets or heartbeats arrive on time.
    Alive,
    /// The peer does not respond to probes.
    Dead,
}

/// Watches the path state of each peer.
pub type Paths = watch::Receiver<BTreeMap<NodeId, PathState>>;

/// An error from starting the overlay.
#[derive(Debug, thiserror::Error)]
pub enum OverlayError {
    /// The port could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The port cannot be used.
    #[error("cannot use the overlay socket")]
    Socket(#[source] io::Error),
    /// The TUN device could not be created: not root, no `/dev/net/tun`, or another overlay runs in this network
    /// namespace.
    #[error(
        "cannot create the TUN device `{OVERLAY_LINK}`: this requires root, /dev/net/tun, and no other node \
         in this network namespace"
    )]
    Device(#[source] io::Error),
    /// The identity's key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The identity's key cannot sign.
    #[error("cannot create a certificate for the node's key")]
    Certificate(#[source] rcgen::Error),
    /// The MTU is too small for IPv6.
    #[error("pod MTU {0} is too small: the minimum is 1280")]
    Mtu(u16),
    /// A thread or runtime could not be started.
    #[error("cannot start the overlay thread")]
    Thread(#[source] io::Error),
}

/// Packet counters since the overlay started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Packets sent to peers.
    pub sent: AtomicU64,
    /// Received from peers and written to the kernel.
    pub received: AtomicU64,
    /// Dropped because no peer owns the destination, or the peer is not connected.
    pub unrouted: AtomicU64,
    /// Dropped because the tunnel was full or failed.
    pub unsent: AtomicU64,
    /// Received and dropped: the source is outside the sender's CIDRs, the destination is outside ours, or the packet
    /// is incomplete.
    pub refused: AtomicU64,
    /// Larger than the path MTU, and fragmented or answered with an ICMP error.
    pub too_long: AtomicU64,
    /// Rejected as malformed, here or by the kernel.
    pub malformed: AtomicU64,
    /// Received and dropped: not encrypted with a known key.
    pub unsealed: AtomicU64,
    /// Received and dropped: a duplicate, or older than the replay window.
    pub replayed: AtomicU64,
    /// The subset of `unsealed` packets that had a known key ID.
    pub forged: AtomicU64,
}

impl Counters {
    fn add(counter: &AtomicU64, count: usize) {
        counter.fetch_add(count as u64, Ordering::Relaxed);
    }
}

/// A running overlay. Dropping it stops it, and traffic to remote pods is then discarded until the next one starts, so
/// that nothing is sent unencrypted. [`Overlay::stop`] removes it permanently.
#[derive(Debug)]
pub struct Overlay {
    paths: Paths,
    counters: Arc<Counters>,
    /// Weak, because the router holds the port.
    router: Weak<Router>,
    #[cfg(test)]
    engine: Weak<Engine>,
    stop: Option<oneshot::Sender<()>>,
    ended: watch::Receiver<bool>,
}

impl Overlay {
    /// Creates the device, routes and endpoint in the calling thread's network namespace. Blocks for a few
    /// milliseconds. `peers` may change at any time. If its sender is dropped, the last value stays in effect.
    ///
    /// # Errors
    /// Nothing is left behind after an [`OverlayError`].
    pub fn start(config: OverlayConfig, peers: watch::Receiver<Vec<OverlayPeer>>) -> Result<Self, OverlayError> {
        let packets_per_key = sealed::packets_per_key(config.mtu);
        Self::start_with(config, peers, packets_per_key)
    }

    /// Like [`Self::start`], with the number of packets that one key may encrypt.
    fn start_with(
        config: OverlayConfig,
        peers: watch::Receiver<Vec<OverlayPeer>>,
        packets_per_key: u64,
    ) -> Result<Self, OverlayError> {
        if config.mtu < MTU_MIN {
            return Err(OverlayError::Mtu(config.mtu));
        }

        let (started, start_result) = mpsc::sync_channel(1);
        let (stop, stopped) = oneshot::channel();
        let (ended_sender, ended) = watch::channel(false);

        // A new thread inherits the caller's network namespace.
        let run = move || {
            run(&config, packets_per_key, peers, &started, stopped);
            ended_sender.send_replace(true);
        };
        thread::Builder::new().name("overlay".into()).spawn(run).map_err(OverlayError::Thread)?;

        let panicked = |_| OverlayError::Thread(io::Error::other("it panicked"));
        // The outer error means that the thread died before it reported. The inner one is the error that it reported.
        let handles = start_result.recv().map_err(panicked)??;

        Ok(Self {
            paths: handles.paths,
            counters: handles.counters,
            router: handles.router,
            #[cfg(test)]
            engine: handles.engine,
            stop: Some(stop),
            ended,
        })
    }

    /// Watches which peers are reachable.
    pub fn paths(&self) -> Paths {
        self.paths.clone()
    }

    /// Returns the router, which reaches peers that cannot be dialed. It is gone once the overlay has ended.
    pub fn router(&self) -> Weak<Router> {
        self.router.clone()
    }

    /// Returns the packet counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Waits until the overlay exits, which happens if its device is deleted.
    pub async fn ended(&mut self) {
        // An error means that the thread has exited.
        let _ = self.ended.wait_for(|ended| *ended).await;
    }

    /// Stops the overlay as dropping does, and waits until its port and device are free.
    pub async fn pause(mut self) {
        drop(self.stop.take());
        self.ended().await;
    }

    /// Stops the overlay permanently: notifies peers and removes the device and routes.
    pub async fn stop(mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        self.ended().await;
    }
}

/// The parts of a started engine that its [`Overlay`] exposes.
struct Handles {
    paths: Paths,
    counters: Arc<Counters>,
    router: Weak<Router>,
    #[cfg(test)]
    engine: Weak<Engine>,
}

/// Reports to [`Overlay::start`] whether the engine has started.
type Started = mpsc::SyncSender<Result<Handles, OverlayError>>;

/// Runs the thread that maintains connections and starts the packet threads.
fn run(
    config: &OverlayConfig,
    packets_per_key: u64,
    peers: watch::Receiver<Vec<OverlayPeer>>,
    started: &Started,
    stopped: oneshot::Receiver<()>,
) {
    // The caller is waiting for this result.
    let report = |outcome| drop(started.send(outcome));
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(Err(OverlayError::Thread(error))),
    };

    runtime.spawn(progress::respond("overlay"));
    runtime.block_on(async {
        let engine = match Engine::open(config, packets_per_key) {
            Ok(engine) => engine,
            Err(error) => return report(Err(error)),
        };

        let (failing, mut failed) = tokio::sync::mpsc::channel(1);
        let (senders, receiver) = match start_packet_threads(&engine, &failing) {
            Ok(threads) => threads,
            Err(error) => return report(Err(OverlayError::Thread(error))),
        };

        report(Ok(Handles {
            paths: engine.directory.paths.subscribe(),
            counters: engine.counters.clone(),
            router: Arc::downgrade(&engine.router),
            #[cfg(test)]
            engine: Arc::downgrade(&engine),
        }));

        let permanent = tokio::select! {
            error = engine.clone().run(peers) => {
                error!(%error, "the overlay stopped");
                false
            }
            Some(error) = failed.recv() => {
                error!(%error, "the overlay stopped");
                false
            }
            // [`Overlay::stop`] sends a value. A pause or a drop only closes the channel.
            stopped = stopped => stopped.is_ok(),
        };

        senders.into_iter().for_each(PacketThread::join);
        // The receive thread keeps running to read the peers' responses.
        engine.close(permanent).await;
        receiver.join();
    });
}

/// Starts a sending thread for each queue of the device, and the receiving thread.
fn start_packet_threads(
    engine: &Arc<Engine>,
    failing: &tokio::sync::mpsc::Sender<io::Error>,
) -> io::Result<(Vec<PacketThread>, PacketThread)> {
    let mut senders = Vec::new();
    for queue in 0..engine.device.queues() {
        let engine = engine.clone();
        senders.push(PacketThread::start("overlay-out", failing, move || engine.uplink(queue))?);
    }

    let engine = engine.clone();
    let receiver = PacketThread::start("overlay-in", failing, || engine.receive_loop())?;
    Ok((senders, receiver))
}
