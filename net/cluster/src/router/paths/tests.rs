//! Tests path selection on a simulated clock.

use super::*;
use crate::NodeId;

const NEAR: Via = Via::Relay(NodeId(1));
const FAR: Via = Via::Relay(NodeId(2));

fn direct(port: u16) -> Via {
    Via::Direct(([192, 0, 2, 1], port).into())
}

struct World {
    paths: Paths,
    now: Instant,
    pongs: Vec<(Instant, [u8; 8])>,
    probes: Vec<Via>,
    /// Milliseconds between datagrams of the layer above, which the peer answers if the path works.
    traffic_interval: u64,
}

impl World {
    fn new() -> Self {
        let mut paths = Paths { pace: Pace::Distant, ..Paths::default() };
        paths.set_standing(&[NEAR, FAR]);
        Self { paths, now: Instant::now(), pongs: Vec::new(), probes: Vec::new(), traffic_interval: 20 }
    }

    /// Runs for `millis` with these round trips. Other paths lose everything, and all lose each `loss`th probe. Returns
    /// the successive paths in use.
    fn run(&mut self, millis: u64, working: &[(Via, u64)], loss: usize) -> Vec<Via> {
        let mut used = Vec::new();
        for elapsed in 1..=millis {
            self.now += Duration::from_millis(1);
            if let Some(route) = self.paths.active().filter(|_| elapsed.is_multiple_of(self.traffic_interval)) {
                self.paths.on_sent(self.now);
                if working.iter().any(|(via, _)| *via == route.via) {
                    self.paths.on_received(route, self.now);
                }
            }

            for (_, nonce) in self.pongs.extract_if(.., |(at, _)| *at <= self.now) {
                self.paths.on_pong(nonce, self.now);
            }
            for (route, nonce) in self.paths.poll(self.now) {
                self.probes.push(route.via);
                let path = working.iter().find(|(via, _)| *via == route.via && !self.probes.len().is_multiple_of(loss));
                self.pongs.extend(path.map(|(_, millis)| (self.now + Duration::from_millis(*millis), nonce)));
            }
            used.extend(self.paths.active().map(|route| route.via));
            used.dedup();
        }
        used
    }
}

#[test]
fn prefers_a_direct_path_and_fails_over_before_the_overlay_gives_up() {
    for round_trip in [1, 150] {
        let mut world = World::new();
        let relays = [(NEAR, round_trip), (FAR, round_trip + 20)];
        assert_eq!(world.run(1000, &relays, 0), [NEAR]);
        world.paths.learn(direct(1).into(), world.now);
        assert_eq!(world.run(1000, &[relays[0], relays[1], (direct(1), round_trip + 2)], 0), [NEAR, direct(1)]);
        assert_eq!(world.run(1400, &relays, 0), [direct(1), NEAR], "{round_trip} ms");
        assert_eq!(world.run(1400, &relays[1..], 0), [NEAR, FAR], "{round_trip} ms");
    }
}

#[test]
fn loss_and_small_differences_do_not_move_traffic() {
    let mut world = World::new();
    world.run(1000, &[(FAR, 24)], 0);
    assert_eq!(world.run(60_000, &[(NEAR, 20), (FAR, 24)], 4), [FAR]);
    assert_eq!(world.run(60_000, &[(NEAR, 10), (FAR, 24)], 4), [FAR, NEAR]);
}

#[test]
fn forged_addresses_get_few_probes_and_no_traffic() {
    let mut world = World::new();
    for port in 0..10_000 {
        world.paths.learn(direct(port).into(), world.now);
        world.paths.on_received(direct(port).into(), world.now);
        world.paths.on_pong([0; 8], world.now);
        assert!(world.run(1, &[(NEAR, 1)], 0).iter().all(|via| via.is_relayed()));
    }
    let probes = world.probes.iter().filter(|via| !via.is_relayed()).count();
    assert!(probes <= (LEARN_BURST as usize + 10) * LEARNED_MISSES as usize, "{probes} probes in 10 s");
}

const BOTH: [(Via, u64); 2] = [(NEAR, 20), (FAR, 40)];

fn settled(traffic_interval: u64) -> World {
    let mut world = World { traffic_interval, ..World::new() };
    world.run(2500, &BOTH, 0);
    world.probes.clear();
    world
}

#[test]
fn heartbeats_replace_probes_and_an_unused_path_keeps_its_nat_mapping() {
    for (traffic_interval, probes) in [(3000, 0), (24_000, 0), (u64::MAX, 2)] {
        let mut world = settled(traffic_interval);
        world.run(60_000, &BOTH, 0);

        assert_eq!(world.probes, vec![NEAR; probes], "{traffic_interval} ms");
    }
}

#[test]
fn first_use_leaves_a_path_that_failed_while_idle() {
    let mut world = settled(u64::MAX);
    assert_eq!(world.run(10_000, &BOTH[1..], 0), [NEAR]);

    world.traffic_interval = 50;
    assert_eq!(world.run(1000, &BOTH[1..], 0), [NEAR, FAR]);
}

#[test]
fn retried_pings_reveal_a_path_that_only_receives() {
    let mut world = settled(u64::MAX);
    for _ in 0..8 {
        world.paths.on_received(NEAR.into(), world.now);
        world.paths.on_ping(NEAR.into(), world.now);
        world.run(100, &BOTH[1..], 0);
    }

    assert_eq!(world.paths.working(world.now), Some(FAR));
}

#[test]
fn traffic_stops_during_a_long_outage_and_resumes_after_it() {
    let mut world = settled(20);
    for (millis, working, sends) in [(10_000, &[][..], true), (25_000, &[], false), (5000, &BOTH, true)] {
        world.run(millis, working, 0);
        assert_eq!(world.paths.for_traffic(world.now).is_some(), sends, "{millis}");
    }
}
