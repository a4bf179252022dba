//! Tests two ends of a pair on a simulated line with loss and delay.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const STEP: Duration = Duration::from_millis(50);
const INTERVALS: [Duration; 4] = [TICK, LARGE_INTERVAL, SLOW_INTERVAL, Pace::METERED_INTERVAL];

/// Data and acknowledgements name their connection.
#[derive(Clone, Copy)]
enum Packet {
    Heartbeat(Digest),
    Data(u64),
    Ack(u64),
}

struct End {
    pair: Pair,
    interval: Duration,
    connections: Vec<(u64, Frames, Progress)>,
    was_unresponsive: bool,
}

struct Line {
    ends: [End; 2],
    now: Instant,
    steps: usize,
    delay: Duration,
    loss: f64,
    random: StdRng,
    in_flight: Vec<(Instant, usize, Packet)>,
    packets: u32,
}

impl Line {
    fn new(intervals: [Duration; 2]) -> Self {
        let now = Instant::now();
        let ends = intervals.map(|interval| End {
            pair: Pair::new(now),
            interval,
            connections: [1, 2].map(|id| (id, Frames::default(), Progress::default())).into(),
            was_unresponsive: false,
        });
        let random = StdRng::seed_from_u64(1);

        Self { ends, now, steps: 0, delay: STEP, loss: 0.0, random, in_flight: Vec::new(), packets: 0 }
    }

    fn frames(&mut self, end: usize, connection: u64) -> Option<&mut Frames> {
        self.ends[end].connections.iter_mut().find(|(id, ..)| *id == connection).map(|(_, frames, _)| frames)
    }

    fn send(&mut self, from: usize, packet: Packet) {
        match packet {
            Packet::Data(id) => self.frames(from, id).unwrap().sent += 1,
            Packet::Ack(id) => self.frames(from, id).unwrap().acks_sent += 1,
            Packet::Heartbeat(_) => {}
        }

        self.packets += 1;
        if !self.random.random_bool(self.loss) {
            self.in_flight.push((self.now + self.delay, 1 - from, packet));
        }
    }

    fn receive(&mut self, end: usize, packet: Packet) {
        match packet {
            Packet::Heartbeat(digest) => {
                self.ends[end].pair.on_received(self.now);
                self.ends[end].pair.on_digest(digest);
            }
            Packet::Data(id) | Packet::Ack(id) => {
                let Some(frames) = self.frames(end, id) else { return };
                frames.received += 1;
                if matches!(packet, Packet::Data(_)) {
                    self.send(end, Packet::Ack(id));
                }
            }
        }
    }

    fn tick(&mut self, index: usize) {
        let end = &mut self.ends[index];
        for (_, frames, progress) in &mut end.connections {
            progress.observe(*frames, &mut end.pair, self.now - TICK);
        }

        let digest = end.connections.iter().map(|(id, ..)| *id).reduce(u64::wrapping_add).map(Digest);
        let plan = end.pair.poll(Intervals { outgoing: end.interval, incoming: end.interval }, digest, self.now);
        end.was_unresponsive |= !plan.is_responsive;

        let mut packets = Vec::from_iter(digest.filter(|_| plan.send_heartbeat).map(Packet::Heartbeat));
        end.connections.retain_mut(|(id, _, progress)| {
            let verdict = progress.decide(plan.probe, self.delay * 2);
            packets.extend((verdict == Verdict::Probe).then_some(Packet::Data(*id)));
            verdict != Verdict::Close
        });
        for packet in packets {
            self.send(index, packet);
        }
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.now += STEP;
            self.steps += 1;

            let arrived: Vec<_> = self.in_flight.extract_if(.., |(at, ..)| *at <= self.now).collect();
            for (_, end, packet) in arrived {
                self.receive(end, packet);
            }

            // The two ends tick out of phase.
            match self.steps % 10 {
                0 => self.tick(0),
                3 => self.tick(1),
                _ => {}
            }
        }
    }

    fn open_connections(&self) -> [usize; 2] {
        self.ends.each_ref().map(|end| end.connections.len())
    }

    fn has_suspected(&self) -> bool {
        self.ends.iter().any(|end| end.was_unresponsive)
    }
}

#[test]
fn idle_pair_sends_one_packet_per_interval_and_direction() {
    for interval in INTERVALS {
        let mut line = Line::new([interval; 2]);
        line.run(interval * 20);

        assert_eq!((line.packets, line.has_suspected()), (40, false), "{interval:?}");
    }
}

#[test]
fn traffic_replaces_heartbeats() {
    let mut line = Line::new([SLOW_INTERVAL; 2]);
    for _ in 0..30 {
        line.send(0, Packet::Data(1));
        line.run(Duration::from_secs(2));
    }

    let digests = 2 * 6;
    assert_eq!((line.packets, line.has_suspected()), (2 * 30 + digests, false));
}

#[test]
fn loss_and_delay_close_no_connection() {
    for interval in INTERVALS {
        let mut line = Line { loss: 0.1, delay: Duration::from_millis(300), ..Line::new([interval; 2]) };
        line.run(Duration::from_secs(600));

        assert_eq!(line.open_connections(), [2, 2], "{interval:?}");
    }
}

#[test]
fn ends_may_disagree_about_the_interval() {
    for interval in INTERVALS {
        let mut line = Line::new([interval, Pace::METERED_INTERVAL]);
        line.run(Duration::from_secs(100));

        assert!(!line.has_suspected(), "{interval:?}");
    }
}

#[test]
fn detects_a_dead_peer_and_closes_its_connections() {
    for (interval, within_millis) in INTERVALS.into_iter().zip([2000, 2500, 6500, 28_500]) {
        let mut line = Line::new([interval; 2]);
        line.run(TICK);
        line.loss = 1.0;

        line.run(Duration::from_millis(within_millis));
        assert!(line.ends.iter().all(|end| end.was_unresponsive), "{interval:?}");

        line.run(ACK_TIMEOUT + TICK);
        assert_eq!(line.open_connections(), [0, 0], "{interval:?}");
    }
}

#[test]
fn first_use_of_a_dead_metered_line_fails_quickly() {
    let mut line = Line { loss: 1.0, ..Line::new([Pace::METERED_INTERVAL; 2]) };
    line.send(0, Packet::Data(1));
    line.run(Duration::from_secs(6));

    assert!(line.frames(0, 1).is_none());
}

#[test]
fn closes_a_half_open_connection_beside_a_busy_one() {
    let mut line = Line::new([SLOW_INTERVAL; 2]);
    line.run(TICK);
    line.ends[1].connections.pop();

    // The heartbeat that announces the change is lost.
    line.loss = 1.0;
    line.run(TICK);
    line.loss = 0.0;

    for _ in 0..17 {
        line.send(0, Packet::Data(1));
        line.run(Duration::from_secs(1));
    }
    assert_eq!((line.open_connections(), line.has_suspected()), ([1, 1], false));
}

#[test]
fn connection_that_was_in_use_during_a_jump_of_the_monotonic_clock_is_closed() {
    // The estimate moves by an eighth of each sample.
    let after_jump = Duration::from_secs(85 * 86_400) / 8;

    assert_eq!(Progress::default().decide(false, after_jump), Verdict::Close);
    assert_eq!(Progress::default().decide(false, Duration::from_secs(10)), Verdict::Keep);
}
