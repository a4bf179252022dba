//! Tests overlays in real network namespaces connected by a veth pair. Requires root.

mod detours;
mod faults;
mod flood;
mod reports;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::*;
use crate::pod::{PodNetwork, PodNetworkConfig, overlay_address};
use crate::testing::lab::{Machine, parse};

/// A generous timeout, for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A mode for each packet format.
const FORMATS: [TransportMode; 2] = [TransportMode::Quic, TransportMode::Joined];

/// A node with one pod. Its addresses are derived from its number.
struct Node {
    number: u8,
    machine: Machine,
    identity: Arc<Identity>,
    network: PodNetwork,
    pod: Machine,
    mtu: u16,
    mode: TransportMode,
    cipher: Cipher,
    fences: SharedFences,
    packets_per_key: u64,
    peers: watch::Sender<Vec<OverlayPeer>>,
    overlay: Option<Overlay>,
    runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl Node {
    fn new(number: u8, mtu: u16) -> Self {
        let machine = Machine::new();
        let dir = tempfile::tempdir().unwrap();
        let config =
            PodNetworkConfig { ranges: ranges(number), state_dir: dir.path().join("state"), mtu: u32::from(mtu) };
        let network = machine.run(|| PodNetwork::open(config).unwrap());

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let pod = Machine::mounted(&runtime.block_on(network.attach("pod")).unwrap().netns);

        let identity = Arc::new(Identity::ephemeral(&mut rand::rng()).unwrap());
        let (peers, _) = watch::channel(Vec::new());
        let packets_per_key = sealed::packets_per_key(mtu);
        Self {
            number,
            machine,
            identity,
            network,
            pod,
            mtu,
            mode: TransportMode::Quic,
            cipher: Cipher::Aes,
            fences: SharedFences::default(),
            packets_per_key,
            peers,
            overlay: None,
            runtime,
            _dir: dir,
        }
    }

    fn id(&self) -> NodeId {
        self.identity.id()
    }

    /// The pod's addresses, IPv4 and IPv6.
    fn addresses(&self) -> [IpAddr; 2] {
        [parse(&format!("10.42.{}.2", self.number)), parse(&format!("fd42:{}::2", self.number))]
    }

    fn as_peer(&self) -> OverlayPeer {
        OverlayPeer {
            id: self.id(),
            key: self.identity.fingerprint(),
            addresses: vec![SocketAddr::new(parse(&format!("192.0.2.{}", self.number)), 7444)],
            pod_ranges: ranges(self.number),
        }
    }

    fn start(&mut self) {
        let config = OverlayConfig {
            listen: "0.0.0.0:7444".parse().unwrap(),
            identity: self.identity.clone(),
            ranges: ranges(self.number),
            addresses: ranges(self.number).into_iter().filter_map(overlay_address).collect(),
            mtu: self.mtu,
            mode: self.mode,
            cipher: self.cipher,
            fences: self.fences.clone(),
            fitness: FitnessExchange::default(),
        };

        let peers = self.peers.subscribe();
        let packets_per_key = self.packets_per_key;
        self.overlay = Some(self.machine.run(|| Overlay::start_with(config, peers, packets_per_key).unwrap()));
    }

    fn stop(&mut self) {
        self.overlay.take().into_iter().for_each(|overlay| self.runtime.block_on(overlay.stop()));
    }

    /// Stops the overlay as a process exit would.
    fn crash(&mut self) {
        let mut ended = self.overlay.take().unwrap().ended.clone();
        self.runtime.block_on(async { drop(ended.wait_for(|ended| *ended).await) });
    }

    fn overlay(&self) -> &Overlay {
        self.overlay.as_ref().unwrap()
    }

    /// Waits until a path has the given state and returns how long that took.
    fn await_path(&self, peer: NodeId, state: PathState) -> Duration {
        let started = Instant::now();
        let mut paths = self.overlay().paths();

        let wait = async { paths.wait_for(|paths| paths.get(&peer) == Some(&state)).await.map(drop) };
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, wait).await }).unwrap().unwrap();
        started.elapsed()
    }

    /// Waits until this node's tunnel leads to the peer's current process. The path's state does not show that, because
    /// it stays alive during a short restart.
    fn await_tunnel(&self, peer: &Self) {
        let instance = peer.overlay().engine.upgrade().unwrap().instance;
        let slot = self.overlay().engine.upgrade().unwrap().directory.slot(peer.id()).unwrap();
        let mut adopted = slot.adopted.subscribe();

        // Not `wait_for`: it holds the channel's lock, and `Slot::adopt` takes the two locks in the other order.
        let wait = async {
            while slot.peer_instance() != Some(instance) {
                adopted.changed().await.unwrap();
            }
        };
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, wait).await }).unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
        self.runtime.block_on(self.network.dismantle()).unwrap();
    }
}

fn ranges(number: u8) -> Vec<IpNet> {
    [format!("10.42.{number}.0/24"), format!("fd42:{number}::/64")].map(|range| range.parse().unwrap()).to_vec()
}

/// Creates two linked nodes whose overlays are not started.
fn pair(mtus: [u16; 2]) -> [Node; 2] {
    let [a, b] = [Node::new(1, mtus[0]), Node::new(2, mtus[1])];
    a.machine.connect(&b.machine, 1500, &["192.0.2.1"], &["192.0.2.2"]);
    a.peers.send_replace(vec![b.as_peer()]);
    b.peers.send_replace(vec![a.as_peer()]);
    [a, b]
}

/// Like [`pair`], with both nodes in the given mode.
fn pair_in(mode: TransportMode, mtus: [u16; 2]) -> [Node; 2] {
    let mut nodes = pair(mtus);
    for node in &mut nodes {
        node.mode = mode;
    }
    nodes
}

/// Creates two nodes with running, connected overlays.
fn connected(mtus: [u16; 2]) -> [Node; 2] {
    started(pair(mtus))
}

/// Starts both overlays and waits until they are connected.
fn started([mut a, mut b]: [Node; 2]) -> [Node; 2] {
    a.start();
    b.start();
    a.await_path(b.id(), PathState::Alive);
    b.await_path(a.id(), PathState::Alive);
    [a, b]
}

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

#[test]
fn pods_of_two_nodes_reach_each_other() {
    for mode in FORMATS {
        let [a, b] = started(pair_in(mode, [1280, 1280]));

        for (from, to) in [(&a, &b), (&b, &a)] {
            for (own, address) in from.addresses().into_iter().zip(to.addresses()) {
                let largest = if address.is_ipv4() { 1280 - 28 } else { 1280 - 48 };
                for length in [1, largest, largest + 1, 20_000] {
                    assert_eq!(from.pod.datagram(None, &to.pod, address, length), Some(own), "{length} bytes");
                }
                assert_eq!(from.pod.stream(&to.pod, address, 4 << 20).unwrap(), own);
            }
        }

        assert_eq!(count(&a.overlay().counters().refused), 0);
    }
}

#[test]
fn either_end_can_require_quic() {
    for modes in [[TransportMode::Quic, TransportMode::Joined], [TransportMode::Joined, TransportMode::Quic]] {
        let [mut a, mut b] = pair([1414, 1414]);
        a.mode = modes[0];
        b.mode = modes[1];
        let [a, b] = started([a, b]);

        for (from, to) in [(&a, &b), (&b, &a)] {
            for (own, address) in from.addresses().into_iter().zip(to.addresses()) {
                assert_eq!(from.pod.stream(&to.pod, address, 4 << 20).unwrap(), own);
                assert_eq!(from.pod.datagram(None, &to.pod, address, 20_000), Some(own));
            }
        }

        assert_eq!(count(&a.overlay().counters().unsealed) + count(&b.overlay().counters().unsealed), 0);
    }
}

#[test]
fn node_without_aes_can_dial_and_be_dialed() {
    for mode in FORMATS {
        for [dialer, listener] in [[Cipher::ChaCha20, Cipher::Aes], [Cipher::Aes, Cipher::ChaCha20]] {
            let [mut a, mut b] = pair_in(mode, [1414; 2]);
            a.cipher = dialer;
            b.cipher = listener;
            b.peers.send_modify(|peers| peers[0].addresses.clear());

            let [a, b] = started([a, b]);
            assert_eq!(a.pod.stream(&b.pod, b.addresses()[0], 1 << 20).unwrap(), a.addresses()[0]);
            assert_eq!(count(&a.overlay().counters().unsealed) + count(&b.overlay().counters().unsealed), 0);
        }
    }
}

#[test]
fn first_packet_can_have_full_size() {
    for mode in FORMATS {
        let [a, b] = started(pair_in(mode, [1408; 2]));
        assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 1408 - 28), Some(a.addresses()[0]));
    }
}

#[test]
fn remote_pods_see_node_overlay_address() {
    let [a, b] = connected([1280, 1280]);
    for (address, expect) in b.addresses().into_iter().zip(["10.42.1.1", "fd42:1::1"]) {
        assert_eq!(a.machine.datagram(None, &b.pod, address, 1000), Some(parse(expect)));
        assert_eq!(a.machine.stream(&b.pod, address, 100_000).unwrap(), parse(expect));
        assert!(b.pod.stream(&a.machine, parse(expect), 100_000).is_ok());
    }
}

#[test]
fn oversized_packets_are_segmented_or_get_icmp_error() {
    for mode in FORMATS {
        // The second node has an MTU of 1280, which the first does not know.
        let [a, b] = started(pair_in(mode, [1400, 1280]));

        for (own, address) in a.addresses().into_iter().zip(b.addresses()) {
            assert_eq!(a.pod.stream(&b.pod, address, 1 << 20).unwrap(), own);
            // The first packet triggers an ICMP error, which updates the sender's path MTU.
            let _ = a.pod.datagram(None, &b.pod, address, 1340);
            assert_eq!(a.pod.datagram(None, &b.pod, address, 1340), Some(own));
        }

        assert!(count(&a.overlay().counters().too_long) > 0);
    }
}

#[test]
fn discovers_mtu_of_path_that_drops_large_packets() {
    for mode in FORMATS {
        let [mut a, mut b] = pair_in(mode, [1414, 1414]);
        // A veth silently drops packets that exceed the other end's MTU.
        b.machine.set_mtu("up0", 1280);

        a.start();
        b.start();
        a.await_path(b.id(), PathState::Alive);
        b.await_path(a.id(), PathState::Alive);

        for (from, to) in [(&a, &b), (&b, &a)] {
            let own = from.addresses()[0];
            let address = to.addresses()[0];
            assert_eq!(from.pod.stream(&to.pod, address, 1 << 20).unwrap(), own);
            assert_eq!(from.pod.datagram(None, &to.pod, address, 1000), Some(own));
        }
    }
}

#[test]
fn path_that_leaves_less_than_the_minimum_mtu_carries_large_datagrams() {
    /// The payload of a QUIC packet that fills the minimum MTU.
    const QUIC_PACKET: usize = 1232;
    const DISCOVERY_PACKETS_MAX: usize = 10;

    // A veth silently drops packets that exceed the other end's MTU.
    for (mode, sender_mtu) in FORMATS.into_iter().flat_map(|mode| [(mode, 1280), (mode, 1500)]) {
        let [a, b] = pair_in(mode, [1280, 1280]);
        a.machine.set_mtu("up0", sender_mtu);
        b.machine.set_mtu("up0", 1280);
        // Otherwise a large packet arrives whenever it shares a batch with another, before any discovery.
        a.machine.disable_gso("up0");
        let [a, b] = started([a, b]);

        // Only lost packets start the discovery of the path MTU.
        let arrives = |_| a.pod.datagram(None, &b.pod, b.addresses()[0], QUIC_PACKET).is_some();
        assert!((0..DISCOVERY_PACKETS_MAX).any(arrives), "{mode:?} {sender_mtu}");

        for (own, address) in a.addresses().into_iter().zip(b.addresses()) {
            for length in [QUIC_PACKET, 4000] {
                let received = a.pod.datagram(None, &b.pod, address, length);
                assert_eq!(received, Some(own), "{mode:?} {sender_mtu} {length}");
            }
        }
    }
}

#[test]
fn drops_spoofed_source() {
    for mode in FORMATS {
        let [a, b] = started(pair_in(mode, [1280, 1280]));

        for (forged, address) in ["10.42.7.7", "fd42:7::7"].into_iter().zip(b.addresses()) {
            a.machine.add_address("lo", parse(forged));
            let before = count(&b.overlay().counters().refused);
            assert_eq!(a.machine.datagram(Some(parse(forged)), &b.pod, address, 100), None);
            assert_eq!(count(&b.overlay().counters().refused), before + 1);
        }

        let own = a.addresses()[0];
        assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), Some(own));
    }
}

#[test]
fn unresponsive_peer_is_dead_within_2_s_and_recovers() {
    for mode in FORMATS {
        let [a, b] = started(pair_in(mode, [1280, 1280]));

        b.machine.set_link("up0", false);
        let took = a.await_path(b.id(), PathState::Dead);
        eprintln!("dead after {took:?}");
        assert!((Duration::from_secs(1)..Duration::from_secs(4)).contains(&took), "{took:?}");
        assert_eq!(
            b.await_path(a.id(), PathState::Dead).as_secs(),
            0,
            "both nodes detect the failure at about the same time"
        );

        b.machine.set_link("up0", true);
        b.machine.route("up0", "192.0.2.1");
        let took = a.await_path(b.id(), PathState::Alive);
        eprintln!("recovered after {took:?}");
        assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), Some(a.addresses()[0]));
    }
}

#[test]
fn restarted_peer_reconnects_before_path_is_dead() {
    for mode in FORMATS {
        let [mut a, mut b] = started(pair_in(mode, [1280, 1280]));

        for restarts_first in [true, false] {
            let (still, restarted) = if restarts_first { (&mut b, &mut a) } else { (&mut a, &mut b) };
            let from = still.addresses()[0];
            let to = restarted.addresses()[0];

            // Simulate a kill: the peer receives no close.
            restarted.machine.set_link("up0", false);
            restarted.crash();
            restarted.machine.set_link("up0", true);
            restarted.machine.route("up0", &format!("192.0.2.{}", still.number));
            restarted.start();

            let took = restarted.await_path(still.id(), PathState::Alive);
            eprintln!("reconnected after {took:?}");
            still.await_tunnel(restarted);
            assert_eq!(restarted.pod.datagram(None, &still.pod, from, 100), Some(to));
            assert_eq!(still.pod.datagram(None, &restarted.pod, to, 100), Some(from));
        }
    }
}

#[test]
fn non_member_gets_no_path() {
    let [mut a, mut b] = pair([1280, 1280]);
    b.peers.send_replace(Vec::new());
    a.start();
    b.start();

    a.await_path(b.id(), PathState::Dead);
    assert!(b.overlay().paths().borrow().is_empty());
    assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), None);

    b.peers.send_replace(vec![a.as_peer()]);
    b.await_path(a.id(), PathState::Alive);
    a.await_path(b.id(), PathState::Alive);
    assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), Some(a.addresses()[0]));
}

#[test]
fn no_plaintext_leaves_while_overlay_is_down() {
    let [mut a, b] = connected([1280, 1280]);
    // Add a default route, as on a real machine.
    a.machine.route("up0", "0.0.0.0/0");
    b.machine.route("up0", "10.42.1.0/24");

    a.crash();
    assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), None);
}

#[test]
fn deleted_routes_to_peers_come_back() {
    let [a, _b] = connected([1280, 1280]);
    for range in ranges(2) {
        let routes = a.machine.flush_and_await_routes(range);
        let guard = routes.lines().find(|route| route.starts_with("blackhole"));
        assert!(routes.contains("mesh0") && guard.is_some_and(|route| route.contains("proto kernel")), "{routes}");
    }
}

#[test]
fn rejects_second_overlay_and_small_mtu() {
    let [mut a, _b] = pair([1280, 1280]);
    a.start();

    let mut config = OverlayConfig {
        listen: "0.0.0.0:7445".parse().unwrap(),
        identity: a.identity.clone(),
        ranges: ranges(1),
        addresses: vec![],
        mtu: 1280,
        mode: TransportMode::Quic,
        cipher: Cipher::Aes,
        fences: SharedFences::default(),
        fitness: FitnessExchange::default(),
    };

    let mut start = |mtu| {
        config.mtu = mtu;
        let (_, peers) = watch::channel(Vec::new());
        a.machine.run(|| Overlay::start(config.clone(), peers).unwrap_err().to_string())
    };

    assert!(start(1280).contains("no other node"));
    assert!(start(1279).contains("1280"));
}

#[test]
fn fence_blocks_one_address_in_both_directions() {
    for mode in FORMATS {
        let [a, b] = started(pair_in(mode, [1280; 2]));
        let [fenced, open] = a.addresses();
        let [near, far] = [&a, &b].map(|node| node.pod.run(|| std::net::UdpSocket::bind("[::]:9").unwrap()));
        a.fences.set([(b.id(), [fenced].into())].into());

        for (sender, receiver, [v4, v6]) in [(&far, &near, [fenced, open]), (&near, &far, b.addresses())] {
            sender.send_to(b"fenced", (v4, 9)).unwrap();
            sender.send_to(b"open", (v6, 9)).unwrap();

            let mut buffer = [0; 8];
            receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
            let length = receiver.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"open");
        }

        a.fences.set(Default::default());
        assert!(b.pod.stream(&a.pod, fenced, 10).is_ok());
    }
}
