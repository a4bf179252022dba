//! Tests the real endpoint over an in-memory network that drops every tenth datagram.

use std::collections::HashMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::*;
use crate::testing::{Node, authority, certificate, introduce, serve_echo, with_timeout};
use crate::{Channel, Dial, Endpoint, EndpointConfig, Identity, Method, PeerTable, Protocol, Role};

/// Queue length per endpoint. Further datagrams are dropped.
const QUEUE: usize = 1024;

type Datagram = (SocketAddr, Vec<u8>);

#[derive(Debug, Default)]
struct Network {
    ends: Mutex<HashMap<SocketAddr, mpsc::Sender<Datagram>>>,
    sent: AtomicUsize,
    is_lossless: bool,
    is_down: AtomicBool,
}

#[derive(Debug)]
struct End {
    address: SocketAddr,
    network: Weak<Network>,
    arrived: Mutex<mpsc::Receiver<Datagram>>,
}

impl Network {
    fn end(self: &Arc<Self>, address: &str) -> Arc<End> {
        let address = address.parse().unwrap();
        let (sender, receiver) = mpsc::channel(QUEUE);
        self.ends.lock().insert(address, sender);
        Arc::new(End { address, network: Arc::downgrade(self), arrived: Mutex::new(receiver) })
    }
}

impl Datagrams for End {
    fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let network = self.network.upgrade().ok_or(io::ErrorKind::BrokenPipe)?;
        let is_lost = network.sent.fetch_add(1, Ordering::Relaxed) % 10 == 9 && !network.is_lossless;
        if !is_lost
            && !network.is_down.load(Ordering::Relaxed)
            && let Some(end) = network.ends.lock().get(&to)
        {
            let _ = end.try_send((self.address, datagram.to_vec()));
        }
        Ok(())
    }

    fn poll_receive(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>> {
        self.arrived.lock().poll_recv(context).map(|arrived| {
            let (from, datagram) = arrived.ok_or(io::ErrorKind::BrokenPipe)?;
            buffer[..datagram.len()].copy_from_slice(&datagram);
            Ok((datagram.len(), from))
        })
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

fn two_voters(network: &Arc<Network>) -> [Node; 2] {
    let ca = authority();
    let node = |address: &str| {
        let identity = Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap());
        let peers = PeerTable::new();
        let config = EndpointConfig {
            identity: identity.clone(),
            certificate: certificate(&ca, &identity, std::time::SystemTime::now()),
            authority: ca.certificate().to_vec(),
            peers: peers.clone(),
        };
        let endpoint = Endpoint::start_over(config, network.end(address)).unwrap();
        let address = endpoint.local_address().unwrap();
        Node { identity, endpoint, peers, address }
    };
    let nodes = [node("10.0.0.1:7443"), node("10.0.0.2:7443")];
    introduce(&[&nodes[0], &nodes[1]], &[]);
    nodes
}

#[tokio::test]
async fn endpoint_works_over_lossy_custom_transport() {
    let network = Arc::new(Network::default());
    let nodes = two_voters(&network);
    assert_eq!(nodes[0].peer(Role::Voter).addresses, ["10.0.0.1:7443".parse().unwrap()]);
    serve_echo(&nodes[1].endpoint, Protocol::Raft);
    for _ in 0..50 {
        with_timeout(nodes[0].call(nodes[1].id(), Protocol::Raft, 1)).await.unwrap();
    }
    assert!(network.sent.load(Ordering::Relaxed) > 100);
}

async fn echoes(channel: &mut Channel) -> bool {
    channel.send(b"hello").await.is_ok() && matches!(with_timeout(channel.receive()).await, Ok(Some(_)))
}

#[tokio::test]
async fn only_durable_streams_and_pipes_survive_a_drop_of_8_seconds() {
    // The drop is the only fault. Losing the first retransmission after it too would double QUIC's backoff again.
    let network = Arc::new(Network { is_lossless: true, ..Network::default() });
    let [caller, callee] = two_voters(&network);
    serve_echo(&callee.endpoint, Protocol::Rpc);
    serve_echo(&callee.endpoint, Protocol::Pipe);

    let open = async |dial: &dyn Dial, protocol| dial.open(callee.id(), protocol, Method(1)).await.unwrap();
    let mut pooled = open(&caller.endpoint, Protocol::Rpc).await;
    let mut pipe = open(&caller.endpoint, Protocol::Pipe).await;
    let mut durable = open(&caller.endpoint.durable(), Protocol::Rpc).await;
    assert!(echoes(&mut pooled).await && echoes(&mut pipe).await && echoes(&mut durable).await);

    network.is_down.store(true, Ordering::Relaxed);
    let repair = async {
        // awaited: the duration of the fault
        tokio::time::sleep(Duration::from_secs(8)).await;
        network.is_down.store(false, Ordering::Relaxed);
    };

    let ((), pooled, pipe, durable) =
        tokio::join!(repair, echoes(&mut pooled), echoes(&mut pipe), echoes(&mut durable));
    assert_eq!([pooled, pipe, durable], [false, true, true]);
}
