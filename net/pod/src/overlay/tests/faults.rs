//! Tests packet loss, reordering, duplication, MTU changes and address changes.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::sync::atomic::AtomicBool;
use std::thread::{self, JoinHandle};

use arc_swap::ArcSwap;
use net_cluster::cipher::Kind;
use nix::sys::socket::{setsockopt, sockopt};

use super::flood::{Flood, OPENS_WITHIN};
use super::*;

/// One in this many packets is lost, duplicated or delayed. A delayed packet arrives `LATE_BY` packets later.
const LOST: usize = 97;
const TWICE: usize = 31;
const LATE: usize = 23;
const LATE_BY: usize = 5;

/// How often a relay checks whether to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether a relay injects faults.
#[derive(Clone, Copy, PartialEq)]
enum LinkQuality {
    Good,
    Faulty,
    /// Of consecutive large QUIC packets from the node, the first is lost.
    LosesGreeting,
}

/// A relay in front of a node's port that acts like a NAT router.
struct Relay {
    ended: Arc<AtomicBool>,
    /// The socket that the node sees as its peer.
    back: Arc<ArcSwap<UdpSocket>>,
    /// Counts the heartbeats on their way to the node.
    heartbeats: watch::Receiver<u32>,
    threads: Vec<JoinHandle<()>>,
}

fn socket(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
    socket
}

/// Forwards datagrams from `receive` to `next` until `ended` is set.
fn forward(
    ended: &AtomicBool,
    quality: LinkQuality,
    mut receive: impl FnMut(&mut [u8]) -> io::Result<usize>,
    mut next: impl FnMut(&[u8]),
) {
    let mut buffer = vec![0; 65_535];
    let mut number = 0;
    let mut late = Vec::new();

    while !ended.load(Ordering::Relaxed) {
        let length = match receive(&mut buffer) {
            Ok(length) => length,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => continue,
            // A port was closed in the meantime.
            Err(_) => continue,
        };

        if quality != LinkQuality::Faulty {
            next(&buffer[..length]);
            continue;
        }

        number += 1;
        if number % LATE == 0 {
            late = buffer[..length].to_vec();
        } else if number % LOST != 0 {
            next(&buffer[..length]);
        }
        if number % TWICE == 0 {
            next(&buffer[..length]);
        }
        if number % LATE == LATE_BY && !late.is_empty() {
            next(&std::mem::take(&mut late));
        }
    }
}

impl Relay {
    /// Starts a relay on port 7555 in front of `node`.
    fn start(node: &Node, quality: LinkQuality) -> Self {
        let own = format!("192.0.2.{}", node.number);
        let port = format!("192.0.2.{}:7444", node.number);
        let (front, back) = node.machine.run(|| (socket(&format!("{own}:7555")), socket(&format!("{own}:0"))));
        let front = Arc::new(front);
        let back = Arc::new(ArcSwap::from_pointee(back));

        let client = Arc::new(ArcSwap::from_pointee(None));
        let ended = Arc::new(AtomicBool::new(false));

        let inward_front = front.clone();
        let inward_back = back.clone();
        let inward_client = client.clone();
        let inward_ended = ended.clone();
        let (counter, heartbeats) = watch::channel(0);
        let inward = move || {
            let receive = |buffer: &mut [u8]| {
                let (length, from) = inward_front.recv_from(buffer)?;
                inward_client.store(Arc::new(Some(from)));
                counter.send_modify(|count| *count += u32::from(buffer[0] == Kind::Heartbeat as u8));
                Ok(length)
            };
            forward(&inward_ended, quality, receive, |datagram| drop(inward_back.load().send_to(datagram, &port)));
        };

        let outward_back = back.clone();
        let outward_ended = ended.clone();
        let outward = move || {
            let receive = |buffer: &mut [u8]| outward_back.load_full().recv(buffer);
            let mut large_in_a_row = 0;
            forward(&outward_ended, quality, receive, |datagram| {
                let has_short_header = datagram[0] & 0xc0 == 0x40;
                large_in_a_row = if has_short_header && datagram.len() > 1000 { large_in_a_row + 1 } else { 0 };
                if quality == LinkQuality::LosesGreeting && large_in_a_row == 1 {
                    return;
                }

                if let Some(client) = **client.load() {
                    let _ = front.send_to(datagram, client);
                }
            });
        };

        Self { ended, back, heartbeats, threads: vec![thread::spawn(inward), thread::spawn(outward)] }
    }

    /// Changes the address that the node sees and closes the old socket.
    fn rebind(&self, node: &Node) {
        self.back.store(Arc::new(node.machine.run(|| socket(&format!("192.0.2.{}:0", node.number)))));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Creates two connected nodes, the second behind a relay.
fn behind_relay(mode: TransportMode, quality: LinkQuality) -> ([Node; 2], Relay) {
    let [mut a, mut b] = pair_in(mode, [1414, 1414]);

    let mut behind = b.as_peer();
    behind.addresses = vec!["192.0.2.2:7555".parse().unwrap()];
    a.peers.send_replace(vec![behind]);

    // Only the first node can dial, because it is also behind NAT.
    let mut hidden = a.as_peer();
    hidden.addresses.clear();
    b.peers.send_replace(vec![hidden]);

    b.start();
    let relay = Relay::start(&b, quality);
    a.start();
    a.await_path(b.id(), PathState::Alive);
    b.await_path(a.id(), PathState::Alive);
    ([a, b], relay)
}

#[test]
fn survives_lossy_path_and_address_change() {
    check_lossy_path(TransportMode::Joined, u64::MAX);
}

/// The flood is finite, because unoptimized QUIC is much slower than it. An endless one would keep a queue of the device
/// full, and starve a transfer that shares that queue.
#[test]
fn quic_survives_lossy_path_and_address_change() {
    check_lossy_path(TransportMode::Quic, 4096);
}

fn check_lossy_path(mode: TransportMode, flood_datagrams: u64) {
    let ([a, b], relay) = behind_relay(mode, LinkQuality::Faulty);
    let paths = [a.overlay().paths(), b.overlay().paths()];

    for turn in 0..3 {
        for (from, to) in [(&a, &b), (&b, &a)] {
            let flood = Flood::start(from, to, flood_datagrams);
            let source = from.pod.stream_within(OPENS_WITHIN, &to.pod, to.addresses()[0], 2 << 20);
            assert_eq!(source.unwrap(), from.addresses()[0], "{turn}");
            drop(flood);
        }
        relay.rebind(&b);
    }

    if mode == TransportMode::Joined {
        assert!(count(&b.overlay().counters().replayed) > 0, "duplicates are counted");
    }
    assert_eq!(count(&b.overlay().counters().unsealed), 0);
    assert!(paths.iter().all(|paths| paths.borrow().values().all(|state| *state == PathState::Alive)));
}

#[test]
fn quic_tolerates_a_lost_or_repeated_greeting() {
    for quality in [LinkQuality::LosesGreeting, LinkQuality::Good] {
        let ([a, b], _relay) = behind_relay(TransportMode::Quic, quality);

        assert_eq!(b.pod.datagram(None, &a.pod, a.addresses()[0], 100), Some(b.addresses()[0]));
        assert_eq!(count(&a.overlay().counters().refused), 0);
    }
}

#[test]
fn reply_reaches_peer_that_just_moved() {
    for mode in FORMATS {
        let ([a, b], relay) = behind_relay(mode, LinkQuality::Good);
        for turn in 0..5 {
            relay.rebind(&b);
            // Neither datagram is retried.
            for (from, to) in [(&a, &b), (&b, &a)] {
                assert_eq!(
                    from.pod.datagram(None, &to.pod, to.addresses()[0], 100),
                    Some(from.addresses()[0]),
                    "{turn}"
                );
            }
        }
    }
}

#[test]
fn heartbeats_keep_idle_peer_reachable_after_it_moved() {
    let ([a, b], relay) = behind_relay(TransportMode::Quic, LinkQuality::Good);
    let mut heartbeats = relay.heartbeats.clone();
    relay.rebind(&b);

    // The first may have left through the old socket, and the node may not have read the last one yet.
    let enough = *heartbeats.borrow() + 3;
    let passed = async { tokio::time::timeout(TIMEOUT, heartbeats.wait_for(|count| *count >= enough)).await.is_ok() };
    assert!(a.runtime.block_on(passed));

    assert_eq!(b.pod.datagram(None, &a.pod, a.addresses()[0], 100), Some(b.addresses()[0]));
}

#[test]
fn packets_for_previous_process_do_not_disable_gro() {
    const TIMES: u64 = 8;
    const JOINED: usize = 4;

    let [a, b] = connected([1414, 1414]);
    let socket = a.machine.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    setsockopt(&socket, sockopt::UdpGsoSegment, &100).unwrap();

    let mut under_unknown_key = [0; 100];
    under_unknown_key[..4].copy_from_slice(&[Kind::Packet as u8, 0xab, 0xcd, 0xef]);
    for _ in 0..TIMES {
        socket.send_to(&under_unknown_key.repeat(JOINED), b.as_peer().addresses[0]).unwrap();
    }

    // This datagram arrives on the same socket after them.
    assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), Some(a.addresses()[0]));
    let counters = b.overlay().counters();
    assert!(count(&counters.unsealed) >= TIMES * JOINED as u64, "the stale packets arrived");
    assert_eq!(count(&counters.forged), 0);
}

#[test]
fn shrinking_mtu_does_not_stall_traffic() {
    check_shrinking_mtu(TransportMode::Single);
}

#[test]
fn shrinking_mtu_does_not_stall_quic() {
    check_shrinking_mtu(TransportMode::Quic);
}

#[test]
fn shrinking_mtu_does_not_stall_gso_as_root() {
    check_shrinking_mtu(TransportMode::Joined);
}

fn check_shrinking_mtu(mode: TransportMode) {
    let [a, b] = started(pair_in(mode, [1414, 1414]));
    // First the far end silently drops large packets, then the local device rejects them, then the MTU is restored.
    for mtus in [[1500, 1300], [1300, 1300], [1500, 1500]] {
        a.machine.set_mtu("up0", mtus[0]);
        b.machine.set_mtu("up0", mtus[1]);
        let began = Instant::now();

        // A veth drops an oversized packet only if it is not in a batch, as in the short transfer.
        for length in [1300, 4 << 20] {
            assert_eq!(a.pod.stream(&b.pod, b.addresses()[0], length).unwrap(), a.addresses()[0], "{mtus:?}");
        }
        eprintln!("{mtus:?}: {:?}", began.elapsed());
    }

    assert!(count(&a.overlay().counters().too_long) > 0);
}

#[test]
fn rotates_keys_under_traffic() {
    let [mut a, mut b] = pair_in(TransportMode::Joined, [1414, 1414]);
    // Each key is rotated after 8,192 packets.
    a.packets_per_key = 1 << 14;
    b.packets_per_key = 1 << 14;
    let [a, b] = started([a, b]);

    for _ in 0..4 {
        for (from, to) in [(&a, &b), (&b, &a)] {
            assert!(from.pod.stream(&to.pod, to.addresses()[0], 16 << 20).is_ok());
        }
    }

    assert!(count(&a.overlay().counters().sent) > 1 << 15);
    assert_eq!(count(&a.overlay().counters().refused), 0);
}
