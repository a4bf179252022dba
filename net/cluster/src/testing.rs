//! Test nodes on loopback, with real sockets, real QUIC and one CA.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::timeout;

use crate::crypto::ca::{Ca, CaKind, Profile};
use crate::rpc::{Call, Callers, Many, Raw};
use crate::{
    ChannelError, Dial, Endpoint, EndpointConfig, Identity, Method, NodeId, Peer, PeerTable, Protocol, Removed, Role,
    bind,
};

/// A generous timeout, for a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Awaits `event` with a generous timeout.
pub(crate) async fn with_timeout<T>(event: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, event).await.expect("timed out")
}

pub(crate) fn authority() -> Ca {
    Ca::create(CaKind::Node, "test", SystemTime::now()).unwrap()
}

/// Issues a node certificate that is valid for a year from `issued`.
pub(crate) fn certificate(ca: &Ca, identity: &Identity, issued: SystemTime) -> Vec<u8> {
    let profile = Profile::Node { cluster: "test".into(), id: identity.id(), name: "n".into() };
    let year = Duration::from_secs(365 * 24 * 3600);
    ca.issue_for(&profile, identity.key(), issued, year).unwrap()
}

/// Binds one port number for TCP and UDP, as a relay needs. A free UDP port is not enough: another test's closed
/// connection may still hold the TCP port.
fn bind_both(any_port: SocketAddr) -> (TcpListener, UdpSocket) {
    loop {
        let listener = TcpListener::bind(any_port).unwrap();
        if let Ok(udp) = UdpSocket::bind(listener.local_addr().unwrap()) {
            return (listener, udp);
        }
    }
}

pub(crate) struct Node {
    pub(crate) identity: Arc<Identity>,
    pub(crate) endpoint: Endpoint,
    pub(crate) peers: Arc<PeerTable>,
    pub(crate) address: SocketAddr,
}

impl Node {
    /// Starts a node with a certificate that is valid for a year.
    pub(crate) fn start(ca: &Ca) -> Self {
        let identity = Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap());
        Self::start_as(ca, identity, "127.0.0.1:0".parse().unwrap(), SystemTime::now())
    }

    /// Starts a node with this identity and address, and a certificate that is valid for a year from `issued`.
    pub(crate) fn start_as(ca: &Ca, identity: Arc<Identity>, address: SocketAddr, issued: SystemTime) -> Self {
        let certificate = certificate(ca, &identity, issued);
        let peers = PeerTable::new();
        let config = EndpointConfig {
            identity: identity.clone(),
            certificate,
            authority: ca.certificate().to_vec(),
            peers: peers.clone(),
        };
        let socket = if address.port() == 0 { bind_both(address).1 } else { bind(address, "--listen").unwrap() };
        let endpoint = Endpoint::start(config, socket).unwrap();
        let address = endpoint.local_address().unwrap();
        Self { identity, endpoint, peers, address }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.identity.id()
    }

    pub(crate) fn peer(&self, role: Role) -> Peer {
        Peer {
            id: self.id(),
            key: self.identity.fingerprint(),
            addresses: vec![self.address],
            role,
            name: format!("n-{}", self.id()),
        }
    }

    pub(crate) fn removed(&self) -> Removed {
        Removed { id: self.id(), key: self.identity.fingerprint() }
    }

    /// Sends one frame and receives one.
    pub(crate) async fn call(&self, to: NodeId, protocol: Protocol, method: u16) -> Result<String, String> {
        let mut channel = self.endpoint.open(to, protocol, Method(method)).await.map_err(|error| error.to_string())?;
        let exchanged: Result<_, ChannelError> = async {
            channel.send(b"hello").await?;
            channel.receive().await
        }
        .await;
        match exchanged {
            Ok(Some(frame)) => Ok(String::from_utf8(frame.to_vec()).unwrap()),
            Ok(None) => Err("no answer".into()),
            Err(error) => Err(format!("{error}: {:?}", std::error::Error::source(&error).map(ToString::to_string))),
        }
    }
}

/// Starts voters that have each other in their peer tables.
pub(crate) fn voters(ca: &Ca, count: usize) -> Vec<Node> {
    let nodes: Vec<_> = (0..count).map(|_| Node::start(ca)).collect();
    introduce(&nodes.iter().collect::<Vec<_>>(), &[]);
    nodes
}

/// Adds all nodes except `removed` to every peer table, as voters.
pub(crate) fn introduce(nodes: &[&Node], removed: &[Removed]) {
    for node in nodes {
        let members = nodes.iter().map(|peer| peer.peer(Role::Voter));
        let members = members.filter(|peer| removed.iter().all(|gone| gone.id != peer.id)).collect();
        node.peers.replace(members, removed);
    }
}

/// A loopback port that forwards TCP and ignores UDP.
pub(crate) struct TcpOnly {
    pub(crate) address: SocketAddr,
    _udp: UdpSocket,
    _task: tokio::task::JoinSet<()>,
}

impl TcpOnly {
    pub(crate) fn start(to: SocketAddr) -> Self {
        let (listener, udp) = bind_both("127.0.0.1:0".parse().unwrap());
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let address = listener.local_addr().unwrap();
        let mut task = tokio::task::JoinSet::new();
        task.spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let Ok(mut far) = tokio::net::TcpStream::connect(to).await else { continue };
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
            }
        });
        Self { address, _udp: udp, _task: task }
    }
}

/// Serves calls that echo each frame with their number and caller. Those from 0x100 are only for voters.
pub(crate) fn serve_echo(endpoint: &Endpoint, protocol: Protocol) {
    for number in [0, 1, 7, 0x100, 0x200] {
        let callers = if number < 0x100 { Callers::Members } else { Callers::Voters };
        let call = Call::<Many<Raw>, Many<Raw>>::declared("ECHO", protocol, number, callers);

        endpoint.handlers().stream(call, number, |number, caller, mut sender, mut receiver| async move {
            while let Some(frame) = receiver.receive().await? {
                let text = format!("{} {number} {caller}", String::from_utf8_lossy(&frame));
                sender.send(&text.into()).await?;
            }
            Ok(())
        });
    }

    if protocol == Protocol::Rpc {
        endpoint.set_serving();
    }
}
