//! Tests that overloaded tunnels drop packets but never stall.

use std::io;
use std::net::UdpSocket;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;

use super::*;
use crate::testing::lab::PACKET_TIMEOUT;

/// Interval for checking whether packets arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A connection that shares a queue with the flood may lose its SYN several times.
pub(super) const OPENS_WITHIN: Duration = Duration::from_secs(10);

/// How long a flood competes with one transfer. It exceeds [`PACKET_TIMEOUT`], so that a stall under overload shows.
///
/// If the scheduler favors the flood over the tunnel, a third of all packets are lost. TCP's retransmission timeout
/// then grows to tens of seconds, although the tunnel keeps forwarding.
const OVERLOAD_MAX: Duration = Duration::from_secs(2);

/// The interval between datagrams after that, so that a pause still means a stall.
const TRICKLE_INTERVAL: Duration = Duration::from_millis(5);

/// Runs for `FLOOD_SECONDS`, or two seconds by default.
#[test]
fn bidirectional_flood_does_not_stall_or_kill_paths() {
    for mode in FORMATS {
        let seconds = std::env::var("FLOOD_SECONDS").map_or(2, |seconds| seconds.parse().expect("FLOOD_SECONDS"));
        let [a, b] = started(pair_in(mode, [1414, 1414]));
        let end = Instant::now() + Duration::from_secs(seconds);
        check_under_flood(&a, &b, || Instant::now() < end);
    }
}

#[test]
fn flood_with_key_rotation_does_not_stall() {
    const PACKETS_PER_KEY: u64 = 1 << 18;
    let [mut a, mut b] = pair_in(TransportMode::Joined, [1414, 1414]);
    (a.packets_per_key, b.packets_per_key) = (PACKETS_PER_KEY, PACKETS_PER_KEY);
    let [a, b] = started([a, b]);
    check_under_flood(&a, &b, || count(&a.overlay().counters().sent) < PACKETS_PER_KEY * 5 / 4);
}

/// Floods both directions while `keep_going` returns true. Checks that transfers succeed, packets never pause for long
/// and no path is marked dead.
fn check_under_flood(a: &Node, b: &Node, keep_going: impl Fn() -> bool) {
    let mut paths = [a.overlay().paths(), b.overlay().paths()];
    paths.iter_mut().for_each(Paths::mark_unchanged);
    let floods = [Flood::start(a, b, u64::MAX), Flood::start(b, a, u64::MAX)];
    let counters = [a, b].map(|node| node.overlay().counters());
    let (transfers, pause) = thread::scope(|scope| {
        let (going, ended) = channel();
        let pause = scope.spawn(move || longest_pause(counters, &ended));
        let directions = [(a, b), (b, a)].into_iter().cycle().take_while(|_| keep_going());
        let transfers = directions.map(|(from, to)| {
            floods.iter().for_each(Flood::renew);
            transfer(from, to)
        });
        let transfers: io::Result<Vec<Duration>> = transfers.collect();
        drop(going);
        (transfers, pause.join().unwrap())
    });
    eprintln!("longest pause: {pause:?}; {counters:?}");
    assert!(pause < PACKET_TIMEOUT, "nothing arrived for {pause:?}");
    assert!(paths.iter().all(|paths| !paths.has_changed().unwrap()), "a path was marked dead");
    let transfers = transfers.expect("all transfers succeed");
    eprintln!("{} transfers of 4 MiB, the slowest in {:?}", transfers.len(), transfers.iter().max());
}

fn transfer(from: &Node, to: &Node) -> io::Result<Duration> {
    let began = Instant::now();
    assert_eq!(from.pod.stream_within(OPENS_WITHIN, &to.pod, to.addresses()[0], 4 << 20)?, from.addresses()[0]);
    Ok(began.elapsed())
}

/// Returns the longest time in which either node received nothing. It counts polls, so a pause of the whole machine is
/// excluded.
fn longest_pause(counters: [&Counters; 2], ended: &Receiver<()>) -> Duration {
    let mut seen = [(0, 0); 2];
    let mut longest = 0;
    while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        for (of, (received, idle_polls)) in counters.iter().zip(&mut seen) {
            let now = count(&of.received);
            *idle_polls = if std::mem::replace(received, now) == now { *idle_polls + 1 } else { 0 };
            longest = longest.max(*idle_polls);
        }
    }
    POLL_INTERVAL * longest
}

/// Sends unread datagrams up to a limit or until dropped: as fast as possible for [`OVERLOAD_MAX`], and then slowly.
pub(super) struct Flood {
    state: Arc<FloodState>,
    sender: Option<JoinHandle<()>>,
}

struct FloodState {
    has_ended: AtomicBool,
    renewed_at: Mutex<Instant>,
}

impl Flood {
    pub(super) fn start(from: &Node, to: &Node, max_datagrams: u64) -> Self {
        let address = SocketAddr::new(to.addresses()[0], 9);
        let socket = from.pod.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        let state = Arc::new(FloodState { has_ended: AtomicBool::new(false), renewed_at: Mutex::new(Instant::now()) });

        let shared = state.clone();
        let sender = thread::spawn(move || {
            for _ in (0..max_datagrams).take_while(|_| !shared.has_ended.load(Ordering::Relaxed)) {
                let _ = socket.send_to(&[7; 1200], address);

                let age = shared.renewed_at.lock().elapsed();
                if age < OVERLOAD_MAX {
                    thread::yield_now();
                } else {
                    // awaited: nothing, this only sets the rate of the traffic.
                    thread::sleep(TRICKLE_INTERVAL);
                }
            }
        });

        Self { state, sender: Some(sender) }
    }

    /// Sends at full speed for another [`OVERLOAD_MAX`].
    fn renew(&self) {
        *self.state.renewed_at.lock() = Instant::now();
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.state.has_ended.store(true, Ordering::Relaxed);
        self.sender.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}
