//! Tests the choice of connections to shed.

use proptest::prelude::*;

use super::*;

/// Builds connections of size 1 from groups of source, count and idle time.
fn connections(groups: impl IntoIterator<Item = (u64, usize, Option<u64>)>) -> Vec<Candidate> {
    let mut all = Vec::new();
    for (source, count, idle_millis) in groups {
        for _ in 0..count {
            all.push(Candidate { id: all.len() as u64, source: Source(source), amount: 1, idle_millis });
        }
    }
    all
}

fn lost_by(source: u64, victims: &[Candidate]) -> usize {
    victims.iter().filter(|victim| victim.source == Source(source)).count()
}

#[test]
fn idle_connections_go_before_the_websockets_of_a_larger_source() {
    let victims = choose(connections([(1, 700, None), (2, 400, Some(0)), (3, 5, Some(50_000))]), 1000);
    assert_eq!([1, 2, 3].map(|source| lost_by(source, &victims)), [0, 105, 0]);
}

#[test]
fn slow_requests_do_not_displace_the_handshakes_of_others() {
    let victims = choose(connections([(1, 1050, None), (2, 50, Some(100))]), 1000);
    assert_eq!(lost_by(1, &victims), 100);
    assert!(victims.iter().all(|victim| victim.id >= 950), "the newest go first");
}

#[test]
fn browser_outlives_a_flood_from_many_addresses() {
    let flood = (1..=1100).map(|source| (source, 1, Some(500)));
    let victims = choose(connections(flood.chain([(0, 6, Some(100))])), 1000);
    assert_eq!(lost_by(0, &victims), 0);
}

proptest! {
    #[test]
    fn frees_just_enough_and_spares_sources_within_their_share(
        drawn in prop::collection::vec((1..128_u64, 1..100_usize, prop::option::of(0..1000_u64)), 0..400),
        target in 0..20_000_usize,
    ) {
        const SOURCES: usize = 7;

        // The logarithm makes each source twice as large as the one before.
        let mut all = Vec::new();
        for (id, (draw, amount, idle_millis)) in (0..).zip(drawn) {
            all.push(Candidate { id, source: Source(draw.ilog2().into()), amount, idle_millis });
        }

        for victim in choose(all.clone(), target) {
            prop_assert!(total(&all) > target);

            let own: Vec<_> = all.iter().copied().filter(|other| other.source == victim.source).collect();
            prop_assert!(total(&own) > target / IDLE_RESERVE_DIVISOR / SOURCES);
            if victim.idle_millis.is_none() {
                prop_assert!(total(&own) > target / SOURCES);
                prop_assert!(own.iter().all(|other| other.idle_millis.is_none()));
            }

            all.retain(|other| other.id != victim.id);
        }
        prop_assert!(total(&all) <= target);
    }
}
