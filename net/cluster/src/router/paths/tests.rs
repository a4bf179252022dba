//! Tests path selection on a simulated clock.

use super::*;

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
}

impl World {
    fn new() -> Self {
        let mut paths = Paths::default();
        paths.set_standing(&[NEAR, FAR]);
        Self { paths, now: Instant::now(), pongs: Vec::new(), probes: Vec::new() }
    }

    /// Runs for `millis` with these round trips. Other paths lose everything, and all lose each `loss`th probe. Returns
    /// the successive paths in use.
    fn run(&mut self, millis: u64, working: &[(Via, u64)], loss: usize) -> Vec<Via> {
        let mut used = Vec::new();
        for _ in 0..millis {
            self.now += Duration::from_millis(1);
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
        let (mut world, relays) = (World::new(), [(NEAR, round_trip), (FAR, round_trip + 20)]);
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
        world.paths.on_pong([0; 8], world.now);
        assert!(world.run(1, &[(NEAR, 1)], 0).iter().all(|via| via.is_relayed()));
    }
    let probes = world.probes.iter().filter(|via| !via.is_relayed()).count();
    assert!(probes <= (LEARN_BURST as usize + 10) * LEARNED_MISSES as usize, "{probes} probes in 10 s");
}
