//! What happens to packets on a bad way: lost, late, twice, too long, or from another address than before.

use std::{
    io::ErrorKind,
    net::UdpSocket,
    sync::atomic::AtomicBool,
    thread::{self, JoinHandle},
};

use arc_swap::ArcSwap;
use nix::sys::socket::{setsockopt, sockopt};

use super::{flood::Flood, *};
use net_cluster::cipher::Kind;

/// One packet of so many is lost, comes twice, or comes after so many others.
const LOST: usize = 97;
const TWICE: usize = 31;
const LATE: usize = 23;
const LATE_BY: usize = 5;

/// How often a relay looks whether it is to end.
const LOOK: Duration = Duration::from_millis(20);

/// How a relay carries datagrams.
#[derive(Clone, Copy, PartialEq)]
enum Carrying {
    Well,
    Badly,
}

/// Stands before a node's port, as a translating router does.
struct Relay {
    ended: Arc<AtomicBool>,
    /// Whom the node sees.
    back: Arc<ArcSwap<UdpSocket>>,
    threads: Vec<JoinHandle<()>>,
}

fn socket(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    socket.set_read_timeout(Some(LOOK)).unwrap();
    socket
}

/// Carries what comes, until it is told to end. `next` sends a datagram on.
fn carry(
    ended: &AtomicBool,
    carrying: Carrying,
    mut come: impl FnMut(&mut [u8]) -> io::Result<usize>,
    mut next: impl FnMut(&[u8]),
) {
    let (mut buffer, mut number, mut late) = (vec![0; 65_535], 0, Vec::new());
    while !ended.load(Ordering::Relaxed) {
        let length = match come(&mut buffer) {
            Ok(length) => length,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => continue,
            // Somebody's port was closed meanwhile.
            Err(_) => continue,
        };
        if carrying == Carrying::Well {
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
    /// Before the port of this node, at port 7555.
    fn start(node: &Node, carrying: Carrying) -> Self {
        let (own, port) = (format!("192.0.2.{}", node.number), format!("192.0.2.{}:7444", node.number));
        let (front, back) = node.machine.run(|| (socket(&format!("{own}:7555")), socket(&format!("{own}:0"))));
        let (front, back) = (Arc::new(front), Arc::new(ArcSwap::from_pointee(back)));
        let client = Arc::new(ArcSwap::from_pointee(None));
        let ended = Arc::new(AtomicBool::new(false));
        let (there, behind, who, end) = (front.clone(), back.clone(), client.clone(), ended.clone());
        let inward = move || {
            let come = |buffer: &mut [u8]| {
                let (length, from) = there.recv_from(buffer)?;
                who.store(Arc::new(Some(from)));
                Ok(length)
            };
            carry(&end, carrying, come, |datagram| drop(behind.load().send_to(datagram, &port)));
        };
        let (behind, end) = (back.clone(), ended.clone());
        let outward = move || {
            let come = |buffer: &mut [u8]| behind.load_full().recv(buffer);
            carry(&end, carrying, come, |datagram| {
                if let Some(client) = **client.load() {
                    let _ = front.send_to(datagram, client);
                }
            });
        };
        Self { ended, back, threads: vec![thread::spawn(inward), thread::spawn(outward)] }
    }

    /// The node sees another address from now on, and the one before is nobody's.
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

/// Two nodes that reach each other, the second behind a relay.
fn behind_relay(carrying: Carrying) -> ([Node; 2], Relay) {
    let [mut a, mut b] = pair([1414, 1414]);
    let mut behind = b.as_peer();
    behind.addresses = vec!["192.0.2.2:7555".parse().unwrap()];
    a.peers.send_replace(vec![behind]);
    // Only the first can dial: it is behind a router, too.
    let mut hidden = a.as_peer();
    hidden.addresses.clear();
    b.peers.send_replace(vec![hidden]);
    b.start();
    let relay = Relay::start(&b, carrying);
    a.start();
    a.await_path(b.id(), PathState::Alive);
    b.await_path(a.id(), PathState::Alive);
    ([a, b], relay)
}

#[test]
fn packets_come_through_a_bad_way_and_a_changing_address() {
    let ([a, b], relay) = behind_relay(Carrying::Badly);
    let paths = [a.overlay().paths(), b.overlay().paths()];
    for turn in 0..3 {
        for (from, to) in [(&a, &b), (&b, &a)] {
            let flood = Flood::start(from, to);
            assert_eq!(from.pod.stream(&to.pod, to.addresses()[0], 2 << 20).unwrap(), from.addresses()[0], "{turn}");
            drop(flood);
        }
        relay.rebind(&b);
    }
    assert!(count(&b.overlay().counters().replayed) > 0, "what came twice");
    assert_eq!(count(&b.overlay().counters().unsealed), 0);
    assert!(paths.iter().all(|paths| paths.borrow().values().all(|state| *state == PathState::Alive)));
}

#[test]
fn an_answer_finds_a_peer_that_has_just_moved() {
    let ([a, b], relay) = behind_relay(Carrying::Well);
    for turn in 0..5 {
        relay.rebind(&b);
        // Neither is sent twice.
        for (from, to) in [(&a, &b), (&b, &a)] {
            assert_eq!(from.pod.datagram(None, &to.pod, to.addresses()[0], 100), Some(from.addresses()[0]), "{turn}");
        }
    }
}

#[test]
fn what_is_sealed_for_the_process_before_is_not_held_against_the_kernel() {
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
    // It comes to the same socket, after them.
    assert_eq!(a.pod.datagram(None, &b.pod, b.addresses()[0], 100), Some(a.addresses()[0]));
    let counters = b.overlay().counters();
    assert!(count(&counters.unsealed) >= TIMES * JOINED as u64, "they came");
    assert_eq!(count(&counters.forged), 0);
}

#[test]
fn a_way_that_becomes_narrow_stalls_nothing() {
    let [mut a, mut b] = pair([1414, 1414]);
    // A cable loses long packets only where they are single.
    (a.carriage, b.carriage) = (Carriage::Single, Carriage::Single);
    let [a, b] = started([a, b]);
    // First the other end loses what is too long, and tells nobody; then the own device refuses it; then all is as it was.
    for mtus in [[1500, 1300], [1300, 1300], [1500, 1500]] {
        a.machine.set_mtu("up0", mtus[0]);
        b.machine.set_mtu("up0", mtus[1]);
        let began = Instant::now();
        assert_eq!(a.pod.stream(&b.pod, b.addresses()[0], 4 << 20).unwrap(), a.addresses()[0], "{mtus:?}");
        eprintln!("{mtus:?}: {:?}", began.elapsed());
    }
    assert!(count(&a.overlay().counters().too_long) > 0);
}

#[test]
fn keys_are_replaced_while_packets_are_sent() {
    let [mut a, mut b] = pair([1414, 1414]);
    // Each key is worn after 8,192 packets.
    (a.packets_per_key, b.packets_per_key) = (1 << 14, 1 << 14);
    let [a, b] = started([a, b]);
    for _ in 0..4 {
        for (from, to) in [(&a, &b), (&b, &a)] {
            assert!(from.pod.stream(&to.pod, to.addresses()[0], 16 << 20).is_ok());
        }
    }
    assert!(count(&a.overlay().counters().sent) > 1 << 15);
    assert_eq!(count(&a.overlay().counters().refused), 0);
}
