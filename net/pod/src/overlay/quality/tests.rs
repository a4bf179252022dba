//! Runs the meters and detectors of whole clusters on a simulated network.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Each fault starts at this second, after the nodes have learned their usual round trips.
const FAULT_AT: u64 = 20;

/// The bytes that a heartbeat takes on the wire besides its payload.
const WIRE_OVERHEAD: usize = 70;

/// One direction between two nodes.
#[derive(Clone, Copy, Default)]
struct Line {
    loss: f64,
    delay_millis: u64,
    /// Each heartbeat has a one in two chance to wait up to this long for a busy host.
    stall_millis: u64,
    bits_per_second: Option<u64>,
    /// How long each tick's pod traffic occupies the line.
    load_millis: u64,
}

fn lossy(loss: f64) -> Line {
    Line { loss, ..Line::default() }
}

fn delayed(delay_millis: u64) -> Line {
    Line { delay_millis, ..Line::default() }
}

/// Returns the line from one node to another at a second.
type Network<'a> = &'a dyn Fn(u64, u64, u64) -> Line;

struct Datagram {
    from: u64,
    to: u64,
    payload: Vec<u8>,
}

#[derive(Default)]
struct Node {
    meters: BTreeMap<u64, Meter>,
    detector: OutlierDetector,
}

/// What a cluster did.
#[derive(Debug, Default)]
struct Outcome {
    /// The seconds in which each node found its own link at fault.
    outliers: BTreeMap<u64, BTreeSet<u64>>,
    /// The peers that each node avoided at the end.
    avoided: BTreeMap<u64, BTreeSet<NodeId>>,
    bytes_sent: usize,
}

/// Runs a cluster whose nodes are all in one site, or all in different ones.
fn run(size: u64, pace: Pace, seconds: u64, seed: u64, network: Network<'_>) -> Outcome {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut nodes: Vec<Node> = (0..size).map(|_| Node::default()).collect();
    let mut in_flight: BTreeMap<Duration, Vec<Datagram>> = BTreeMap::new();
    let mut outcome = Outcome::default();

    // The nodes take turns within each tick.
    for turn in 0..seconds * 2 * size {
        let me = turn % size;
        let now = TICK * (turn / size + 1) as u32 + TICK * me as u32 / size as u32;

        while let Some(arrived) = in_flight.first_entry().filter(|entry| *entry.key() <= now) {
            let (at, heartbeats) = arrived.remove_entry();
            for Datagram { from, to, payload } in heartbeats {
                nodes[to as usize].meters.entry(from).or_default().on_heartbeat(&payload, pace, at);
            }
        }

        let node = &mut nodes[me as usize];
        let path = |(peer, meter): (&u64, &Meter)| {
            Some(Path { peer: NodeId(*peer), pace, is_up: true, reading: meter.read(pace, now)? })
        };
        let paths: Vec<Path> = node.meters.iter().filter_map(path).collect();

        let evaluation = node.detector.evaluate(NodeId(me), &paths, now);
        if evaluation.quality.is_outlier {
            outcome.outliers.entry(me).or_default().insert(now.as_secs());
        }
        outcome.avoided.insert(me, evaluation.quality.impaired);

        for peer in (0..size).filter(|peer| *peer != me) {
            let meter = node.meters.entry(peer).or_default();
            let feedback = evaluation.feedback.get(&NodeId(peer)).copied().unwrap_or_default();
            meter.request = feedback.request;
            meter.reference = feedback.reference;

            let line = network(me, peer, now.as_secs());
            let stall = if rng.random() { rng.random_range(0..=line.stall_millis) } else { 0 };
            let mut arrival = now + Duration::from_millis(line.delay_millis + line.load_millis + stall);

            for payload in meter.poll(true, Fitness::default(), now) {
                let bytes = payload.len() + WIRE_OVERHEAD;
                outcome.bytes_sent += bytes;
                arrival += line
                    .bits_per_second
                    .map_or(Duration::ZERO, |rate| Duration::from_secs(8) * bytes as u32 / rate as u32);

                if !rng.random_bool(line.loss) {
                    in_flight.entry(arrival).or_default().push(Datagram { from: me, to: peer, payload });
                }
            }
        }
    }

    outcome.avoided.retain(|_, peers| !peers.is_empty());
    outcome
}

#[test]
fn sick_node_ejects_itself_until_it_is_repaired() {
    const REPAIR_AT: u64 = 80;

    let thin = Line { bits_per_second: Some(128_000), ..Line::default() };
    let healthy = Line::default();

    // The lines from and to node 0, the lines between the others, and the seconds that detection may take.
    let cases = [
        ("60% loss", [lossy(0.6); 2], healthy, 10),
        ("40% loss", [lossy(0.4); 2], healthy, 13),
        ("60% loss of what it sends", [lossy(0.6), healthy], healthy, 13),
        ("60% loss of what it receives", [healthy, lossy(0.6)], healthy, 13),
        ("60% loss among nodes with 5%", [lossy(0.6); 2], lossy(0.05), 13),
        ("1 s of delay", [delayed(1000); 2], healthy, 8),
        ("128 kbit/s", [thin; 2], healthy, 8),
    ];

    for (case, [outbound, inbound], rest, limit) in cases {
        for (size, seed) in [3, 5, 12].into_iter().flat_map(|size| (0..5).map(move |seed| (size, seed))) {
            let network = |from: u64, to: u64, second: u64| {
                // Clients stop using a thin line once its node is ejected. It must not look repaired then.
                let load_millis = if second < FAULT_AT + 2 && outbound.bits_per_second.is_some() { 80 } else { 0 };
                match (from, to, second) {
                    (0, _, FAULT_AT..REPAIR_AT) => Line { load_millis, ..outbound },
                    (_, 0, FAULT_AT..REPAIR_AT) => inbound,
                    _ => rest,
                }
            };

            let outcome = run(size, Pace::Local, 140, seed, &network);
            let context = format!("{case}, {size} nodes, seed {seed}: {outcome:?}");
            assert_eq!(Vec::from_iter(outcome.outliers.keys()), [&0], "{context}");

            let ejected = &outcome.outliers[&0];
            assert!((FAULT_AT + limit..REPAIR_AT).all(|second| ejected.contains(&second)), "{context}");
            assert!(ejected.last() < Some(&(REPAIR_AT + 15)), "{context}");
            assert!(outcome.avoided.is_empty(), "{context}");
        }
    }
}

#[test]
fn thin_link_is_found_if_only_one_of_its_paths_is_in_use() {
    let network = |from, to, second| {
        let is_thin = (from == 0 || to == 0) && second >= FAULT_AT;
        let load_millis = if is_thin && to == 1 { 80 } else { 0 };
        Line { bits_per_second: is_thin.then_some(128_000), load_millis, ..Line::default() }
    };

    let outcome = run(3, Pace::Local, FAULT_AT + 13, 0, &network);
    assert_eq!(Vec::from_iter(outcome.outliers.keys()), [&0], "{outcome:?}");
}

#[test]
fn network_that_is_bad_for_everyone_ejects_nobody() {
    let busy = Line { stall_millis: 300, ..Line::default() };
    let thin = Line { bits_per_second: Some(128_000), load_millis: 80, ..Line::default() };

    for line in [lossy(0.05), lossy(0.2), lossy(0.5), delayed(300), delayed(1000), thin, busy] {
        for size in [3, 5] {
            let network = |_, _, second| if (FAULT_AT..1800).contains(&second) { line } else { Line::default() };

            let outcome = run(size, Pace::Local, 1900, size, &network);
            assert!(outcome.outliers.is_empty(), "{} loss, {} ms: {outcome:?}", line.loss, line.delay_millis);
        }
    }
}

#[test]
fn far_or_busy_node_is_not_ejected() {
    let far = |from, to, _| if from == 0 || to == 0 { delayed(400) } else { Line::default() };
    assert!(run(3, Pace::Local, 300, 0, &far).outliers.is_empty());

    let backup = |from, _, second| delayed(if from == 0 && second >= FAULT_AT { 500 } else { 20 });
    assert!(run(3, Pace::Distant, 300, 0, &backup).outliers.is_empty());

    let busy = |from, to, _| Line { stall_millis: if from == 0 || to == 0 { 300 } else { 0 }, ..Line::default() };
    assert!(run(3, Pace::Local, 1800, 0, &busy).outliers.is_empty());
}

#[test]
fn bad_path_is_avoided_by_its_ends_and_ejects_neither() {
    for size in [2, 3] {
        let network = |from, to, second| lossy(if from + to == 1 && second >= FAULT_AT { 0.6 } else { 0.0 });

        let outcome = run(size, Pace::Local, FAULT_AT + 10, 0, &network);
        assert!(outcome.outliers.is_empty(), "{outcome:?}");
        assert_eq!(outcome.avoided, BTreeMap::from([(0, [NodeId(1)].into()), (1, [NodeId(0)].into())]));
    }
}

fn reading(score: u8, peer_reference: u8) -> meter::Reading {
    let suspicion = heartbeat::Scrutiny::Idle;
    meter::Reading { score, peer_reference, suspicion, peer_fitness: Fitness::default(), age: Duration::ZERO }
}

#[test]
fn one_peer_cannot_make_a_node_eject_itself() {
    // Peer 1 claims that everything from this node is lost, and that its other paths are perfect.
    for honest in [None, Some(reading(0, 0)), Some(reading(20, 20))] {
        let readings = (1..).zip([reading(100, 0)].into_iter().chain(honest));
        let path = |(peer, reading)| Path { peer: NodeId(peer), pace: Pace::Local, is_up: true, reading };
        let paths: Vec<Path> = readings.map(path).collect();

        let mut detector = OutlierDetector::default();
        for second in 0..10 {
            let quality = detector.evaluate(NodeId(0), &paths, Duration::from_secs(second)).quality;
            assert!(!quality.is_outlier, "{honest:?}");
        }
    }
}

#[test]
fn neighbours_and_most_distant_peers_suffice() {
    // One letter for each path: local or distant, and a capital if it is bad.
    for (panel, expected) in
        [("LDDd", true), ("LDdd", false), ("lDDD", false), ("LLl", false), ("DDd", false), ("DD", true), ("Ld", false)]
    {
        let path = |(peer, letter): (u64, char)| Path {
            peer: NodeId(peer),
            pace: if letter.eq_ignore_ascii_case(&'l') { Pace::Local } else { Pace::Distant },
            is_up: true,
            reading: reading(if letter.is_uppercase() { 100 } else { 0 }, 0),
        };
        let paths: Vec<Path> = (1..).zip(panel.chars()).map(path).collect();

        let mut detector = OutlierDetector::default();
        let mut is_outlier =
            |second| detector.evaluate(NodeId(0), &paths, Duration::from_secs(second)).quality.is_outlier;
        assert_eq!((0..10).any(&mut is_outlier), expected, "{panel}");
    }
}

#[test]
fn healthy_path_costs_five_bytes_per_heartbeat() {
    let outcome = run(3, Pace::Local, 100, 0, &|_, _, _| Line::default());

    assert_eq!(outcome.bytes_sent, 3 * 2 * 200 * (WIRE_OVERHEAD + 5));
}

#[test]
fn short_outage_is_not_loss() {
    let network = |from, to, second: u64| lossy(if (from == 0 || to == 0) && second % 20 >= 17 { 1.0 } else { 0.0 });

    let outcome = run(3, Pace::Local, 300, 0, &network);
    assert!(outcome.outliers.is_empty() && outcome.avoided.is_empty(), "{outcome:?}");
}
