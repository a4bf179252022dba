//! Runs chitchat over queues instead of UDP, so that its messages can travel on authenticated channels.
//!
//! A member's chitchat address is derived from its ID and is never dialed.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, ChitchatMessage, FailureDetectorConfig,
    ProtocolVersion,
};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::NodeId;

/// Maximum size of a chitchat message, in bytes. Chitchat limits itself to the largest UDP payload.
pub(crate) const MESSAGE_BYTES_MAX: usize = 65_507;

/// Capacity of an instance's queues, enough for one round among 32 members.
pub(crate) const QUEUE: usize = 64;

/// Chitchat decompresses any number of zstd frames, to 64 KiB each. A genuine message has at most five.
const ZSTD_FRAMES_MAX: usize = 16;
const ZSTD_MAGIC: [u8; 4] = 0xfd2f_b528_u32.to_le_bytes();

/// Loopback delivery is immediate, so this expires only if a firewall drops the datagram.
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(10);

/// Dead nodes are forgotten after this long, so that old generations of restarted nodes do not accumulate in digests.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// Prefix of the synthetic node addresses. It is a unique local prefix (RFC 4193) that is never routed.
const PREFIX: u128 = 0xfd6d_6573_6800_0000 << 64;

/// A message with its sender or recipient.
pub(crate) type Addressed = (NodeId, ChitchatEnvelope);

/// Returns a node's synthetic address. The port is a placeholder.
pub(crate) fn address_of(node: NodeId) -> SocketAddr {
    (Ipv6Addr::from(PREFIX | u128::from(node.0)), 1).into()
}

fn node_at(address: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V6(v6) = address else { return None };
    let node = NodeId(u128::from(*v6.ip()) as u64);
    (address_of(node) == address).then_some(node)
}

/// A running chitchat server. It stops when dropped.
pub(crate) struct Instance {
    pub(crate) handle: ChitchatHandle,
    /// The messages that it sends. The queue closes once the inbox is closed and processed, or if chitchat panics.
    pub(crate) outbox: mpsc::Receiver<Addressed>,
}

impl Instance {
    /// Starts a server that reads `inbox` and begins a round every `interval`.
    pub(crate) async fn start(
        id: ChitchatId,
        cluster: &str,
        interval: Duration,
        inbox: mpsc::Receiver<Addressed>,
    ) -> anyhow::Result<Self> {
        let address = id.gossip_advertise_addr;
        let config = ChitchatConfig {
            chitchat_id: id,
            cluster_id: cluster.into(),
            gossip_interval: interval,
            listen_addr: address,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                // Nothing reads chitchat's opinion of who is alive, so keep its samples small.
                sampling_window_size: 5,
                max_interval: FORGET_AFTER,
                dead_node_grace_period: FORGET_AFTER,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: FORGET_AFTER,
            catchup_callback: None,
            extra_liveness_predicate: None,
            protocol_version: ProtocolVersion::V1,
        };

        let (sender, outbox) = mpsc::channel(QUEUE);
        let transport = QueueTransport(Mutex::new(Some(QueueSocket { address, inbox, outbox: Some(sender) })));
        let handle = chitchat::spawn_chitchat(config, Vec::new(), &transport).await?;
        Ok(Self { handle, outbox })
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

struct QueueTransport(Mutex<Option<QueueSocket>>);

#[async_trait]
impl Transport for QueueTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.0.lock().take().context("the gossip transport is already open")?))
    }
}

struct QueueSocket {
    address: SocketAddr,
    inbox: mpsc::Receiver<Addressed>,
    outbox: Option<mpsc::Sender<Addressed>>,
}

#[async_trait]
impl Socket for QueueSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.address)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        // A forged address maps to no node.
        if let Some((outbox, node)) = self.outbox.as_ref().zip(node_at(to)) {
            // This fails only while the instance is being dropped.
            let _ = outbox.send((node, envelope)).await;
        }
        Ok(SendOutcome { num_bytes_sent: 0 })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        let Some((node, envelope)) = self.inbox.recv().await else {
            // Chitchat would log an error from here as a warning.
            self.outbox = None;
            return std::future::pending().await;
        };
        Ok(RecvOutcome { from_addr: address_of(node), envelope, num_bytes_received: 0 })
    }
}

/// Chitchat's encoding. Chitchat exposes it only through its UDP socket, so each message passes through a pair of
/// loopback sockets. Do not use a codec again after an error or a cancelled call.
pub(crate) struct Codec {
    chitchat: chitchat::transport::UdpSocket,
    /// Connected to `chitchat`, so it receives from no other socket.
    tap: UdpSocket,
}

impl Codec {
    pub(crate) async fn open() -> anyhow::Result<Self> {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let chitchat = chitchat::transport::UdpSocket::open(any_port).await?;

        let tap = UdpSocket::bind(any_port).await?;
        tap.connect(chitchat.local_addr()?).await?;
        Ok(Self { chitchat, tap })
    }

    pub(crate) async fn encode(&mut self, envelope: ChitchatEnvelope) -> anyhow::Result<Vec<u8>> {
        let sent = self.chitchat.send(self.tap.local_addr()?, envelope).await?;

        let mut message = vec![0; sent.num_bytes_sent];
        timeout(LOOPBACK_TIMEOUT, self.tap.recv(&mut message)).await??;
        Ok(message)
    }

    pub(crate) async fn decode(&mut self, message: &[u8]) -> anyhow::Result<ChitchatEnvelope> {
        let frames = message.windows(ZSTD_MAGIC.len()).filter(|bytes| *bytes == ZSTD_MAGIC).count();
        ensure!(frames <= ZSTD_FRAMES_MAX, "the message has too many compressed blocks");

        // Chitchat skips a malformed message and waits for the next, so a marker follows the message.
        let marker = || ChitchatEnvelope { version: ProtocolVersion::V1, message: ChitchatMessage::BadCluster };
        let encoded_marker = self.encode(marker()).await?;
        self.tap.send(message).await?;
        self.tap.send(&encoded_marker).await?;

        let envelope = self.receive().await?;
        ensure!(envelope != marker(), "the message is malformed");

        self.receive().await?;
        Ok(envelope)
    }

    async fn receive(&mut self) -> anyhow::Result<ChitchatEnvelope> {
        let received = timeout(LOOPBACK_TIMEOUT, self.chitchat.recv()).await??;
        ensure!(received.from_addr == self.tap.local_addr()?, "another local process sent a message");
        Ok(received.envelope)
    }
}
