//! Tests the judgement on timelines with one character for every 10 s. A fault on node-2 begins after the first.

mod served;

use super::*;
use crate::observations::{Attempt, Sample, VolumeWrite};
use crate::{Backend, Problem};

const KEPT: &str = "kept";
const MARGINAL: &str = "marginal";
const BROKEN: &str = "broken";
const UNKNOWN: &str = "not checked";
const ABSENT: &str = "does not apply";

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn problem(check: &str, node: &str, message: &str) -> Problem {
    Problem { check: check.into(), node: node.into(), message: message.into(), ..Problem::default() }
}

fn victim() -> Backend {
    Backend::On("node-2".into())
}

fn client(target: Target) -> Client {
    Client { node: "node-1".into(), target }
}

fn timeline<T>(text: &str, value: impl Fn(char) -> T) -> Vec<Sample<T>> {
    let sample = |(index, symbol): (u64, char)| {
        let sent = seconds(10 * index);
        Sample { sent, finished: sent, value: value(symbol) }
    };
    (0..).zip(text.chars()).map(sample).collect()
}

fn observe(target: Target, attempts: &str, statuses: [&str; 2]) -> Observations {
    let attempt = |symbol| match symbol {
        '.' => Attempt::Succeeded,
        'x' => Attempt::Failed("timeout".into()),
        'w' => Attempt::WrongPod("db".into()),
        'r' => Attempt::Reset,
        'a' => Attempt::Abandoned,
        's' => Attempt::Starved,
        _ => Attempt::NotRunning,
    };
    let status = |symbol| match symbol {
        '.' => Some(Vec::new()),
        'p' => Some(vec![problem("paths", "node-2", "")]),
        'b' => Some(vec![problem("backups", "node-2", "")]),
        'd' => Some(vec![problem(outages::HUNG_DISK_CHECK, "node-2", "")]),
        'f' => Some(vec![problem(outages::FORWARDING_CHECK, "node-2", "")]),
        _ => None,
    };

    let nodes = ["node-1", "node-2"].map(String::from);
    Observations {
        attempts: [(client(target), timeline(attempts, attempt))].into(),
        statuses: nodes.into_iter().zip(statuses.map(|text| timeline(text, status))).collect(),
        ..Observations::default()
    }
}

fn incident(impact: Impact, lasted: u64) -> Incident {
    let began = seconds(9);
    let ended = began + seconds(lasted);
    Incident {
        impact,
        node: "node-2".into(),
        scope: Scope::Node,
        victims: vec!["node-2".into()],
        suspects: vec!["node-2".into()],
        keeps_quorum: true,
        keeps_paths: true,
        began,
        active: began..ended,
        ended,
    }
}

fn label(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Kept => KEPT,
        Outcome::Marginal(_) => MARGINAL,
        Outcome::Broken(_) => BROKEN,
        Outcome::NotChecked(_) => UNKNOWN,
    }
}

fn layout() -> Layout {
    Layout {
        has_sites: false,
        pool_nodes: vec!["node-1".into(), "node-2".into()],
        volume_node: Some("node-2".into()),
        hits_pool_holder: true,
        hits_movable_pod: true,
        hits_replicated_volume: true,
    }
}

fn outcome(promise: Promise, incident: &Incident, observations: &Observations) -> &'static str {
    let findings = assess(incident, &layout(), observations).promises;
    findings.iter().find(|finding| finding.promise == promise).map_or(ABSENT, |finding| label(&finding.outcome))
}

#[test]
fn requests_must_work_from_the_limit_until_the_repair() {
    let everywhere = || Target::Service(Backend::Everywhere);
    let cases = [
        (Promise::WITHDRAWAL, Impact::NodeDead, everywhere(), ".x......x", KEPT),
        (Promise::WITHDRAWAL, Impact::NodeDead, everywhere(), "....x....", BROKEN),
        (Promise::WITHDRAWAL, Impact::NodeDead, everywhere(), ".xs......", KEPT),
        (Promise::WITHDRAWAL, Impact::NodeDead, everywhere(), ".xssssss.", UNKNOWN),
        (Promise::WITHDRAWAL, Impact::NodeDead, Target::Service(victim()), ".xxxxxxx.", UNKNOWN),
        (Promise::TAKEOVER, Impact::NodeDead, Target::Pool, ".xx......", BROKEN),
        (Promise::TAKEOVER, Impact::NodeDead, everywhere(), ".........", UNKNOWN),
        (Promise::API_AVAILABLE, Impact::NodeCutOff, Target::Api, ".xxx.....", BROKEN),
        (Promise::API_AVAILABLE, Impact::Other, Target::Api, ".x..x.x..", BROKEN),
        (Promise::API_AVAILABLE, Impact::ControlDown, Target::Api, ".xx......", KEPT),
        (Promise::VOLUME_FAILOVER, Impact::NodeDead, Target::Volume, ".xxxxx...", KEPT),
        (Promise::VOLUME_FAILOVER, Impact::NodeDead, Target::Volume, ".xxxxxxx.", BROKEN),
        (Promise::RELAY, Impact::BrokenPair, Target::Service(victim()), ".xx......", KEPT),
        (Promise::RELAY, Impact::BrokenPair, Target::Service(victim()), ".xxx.....", BROKEN),
        (Promise::MTU, Impact::SmallerMtu, Target::Download(victim()), ".....x...", BROKEN),
        (Promise::SURVIVOR, Impact::SoleSurvivor, Target::Pool, ".xx......", KEPT),
        (Promise::SURVIVOR, Impact::SoleSurvivor, Target::Pool, ".xxxxxxx.", BROKEN),
        (Promise::TRAFFIC_CONTINUES, Impact::ControlDown, Target::ClusterDns, "...--....", BROKEN),
        (Promise::RIGHT_POD, Impact::Other, everywhere(), "........w", BROKEN),
    ];

    for (promise, impact, target, attempts, expected) in cases {
        let observations = observe(target, attempts, ["", ""]);
        assert_eq!(outcome(promise, &incident(impact, 65), &observations), expected, "{} {attempts}", promise.name);
    }
}

#[test]
fn connections_survive_a_drop_and_are_reset_after_a_death() {
    let cases = [
        (Promise::DROP_CONNECTIONS, Impact::ShortDrop, 8, ".xx.", KEPT),
        (Promise::DROP_CONNECTIONS, Impact::ShortDrop, 8, ".xr.", BROKEN),
        (Promise::DROP_CONNECTIONS, Impact::ShortDrop, 8, ".xxxa.", BROKEN),
        (Promise::DROP_CONNECTIONS, Impact::ShortDrop, 8, "xx..", UNKNOWN),
        (Promise::DROP_CONNECTIONS, Impact::ShortDrop, 12, ".xr.", UNKNOWN),
        (Promise::RESET, Impact::NodeDead, 45, ".xxrxx.", KEPT),
        (Promise::RESET, Impact::NodeDead, 45, ".xxxxr.", BROKEN),
        (Promise::RESET, Impact::NodeDead, 45, ".xxxxa.", BROKEN),
        (Promise::RESET, Impact::NodeDead, 15, ".xxr.", UNKNOWN),
    ];

    for (promise, impact, lasted, attempts, expected) in cases {
        let observations = observe(Target::Listening(victim()), attempts, ["", ""]);
        assert_eq!(outcome(promise, &incident(impact, lasted), &observations), expected, "{lasted} {attempts}");
    }
}

#[test]
fn pods_and_processes_are_replaced_only_when_due() {
    let hung = |was_replaced| Impact::HungProcess { was_replaced };
    let cases = [
        (Promise::DROP_PODS, Impact::ShortDrop, 8, "1", KEPT),
        (Promise::DROP_PODS, Impact::ShortDrop, 8, "21", BROKEN),
        (Promise::POD_REPLACED, Impact::NodeDead, 45, "21", KEPT),
        (Promise::POD_REPLACED, Impact::NodeDead, 45, "22", BROKEN),
        (Promise::PROCESS_REPLACED, hung(true), 60, "", KEPT),
        (Promise::PROCESS_REPLACED, hung(true), 92, "", MARGINAL),
        (Promise::PROCESS_REPLACED, hung(true), 95, "", BROKEN),
        (Promise::PROCESS_REPLACED, hung(false), 95, "", BROKEN),
        (Promise::PROCESS_REPLACED, hung(false), 60, "", UNKNOWN),
    ];

    for (promise, impact, lasted, starts, expected) in cases {
        let movable_starts = timeline(starts, |number| format!("node-{number}"));
        let observations = Observations { movable_starts, ..Observations::default() };
        assert_eq!(outcome(promise, &incident(impact, lasted), &observations), expected, "{} {lasted}", promise.name);
    }
}

#[test]
fn pod_must_move_only_if_other_nodes_cannot_reach_it() {
    let cases = [(".xxxxxx.", "22221", KEPT), (".xxxxxx.", "2", BROKEN), (".x......", "2", ABSENT)];

    for (attempts, starts, expected) in cases {
        let mut observations = observe(Target::Service(victim()), attempts, ["", ""]);
        observations.movable_starts = timeline(starts, |number| format!("node-{number}"));

        let incident = incident(Impact::BlockedPodPort, 60);
        assert_eq!(outcome(Promise::POD_REPLACED, &incident, &observations), expected, "{attempts} {starts}");
    }
}

#[test]
fn starvation_and_a_lost_quorum_or_relay_are_not_held_against_the_cluster() {
    let mut observations = observe(Target::Api, ".xxx...", ["", ""]);
    let death = incident(Impact::NodeDead, 55);
    assert_eq!(outcome(Promise::API_AVAILABLE, &death, &observations), BROKEN);

    for excused in [Incident { keeps_quorum: false, ..death.clone() }, Incident { keeps_paths: false, ..death.clone() }]
    {
        assert_eq!(outcome(Promise::API_AVAILABLE, &excused, &observations), ABSENT);
    }

    let broken_pair = incident(Impact::BrokenPair, 55);
    for (stall, expected) in [(0..9, BROKEN), (12..16, MARGINAL), (12..18, KEPT), (32..38, BROKEN), (12..62, UNKNOWN)] {
        observations.stalls.clear();
        observations.stalls.push(seconds(stall.start)..seconds(stall.end));
        assert_eq!(outcome(Promise::RELAY, &broken_pair, &observations), expected, "{stall:?}");
    }
}

#[test]
fn host_faults_must_be_listed_or_repaired() {
    let cases = [
        (Promise::DISK_LISTED, Impact::HungDisk, "......", ["...ddd", ".-----"], KEPT),
        (Promise::DISK_LISTED, Impact::HungDisk, "......", ["...bbb", "...ddd"], BROKEN),
        (Promise::DISK_LISTED, Impact::HungDisk, "......", [".-----", ".-----"], UNKNOWN),
        (Promise::FORWARDING_LISTED, Impact::BlockedForwarding, ".xxxxx", ["...fff", "...fff"], KEPT),
        (Promise::FORWARDING_LISTED, Impact::BlockedForwarding, ".xx...", ["......", "......"], KEPT),
        (Promise::FORWARDING_LISTED, Impact::BlockedForwarding, ".xxxxx", ["......", "......"], BROKEN),
    ];

    for (promise, impact, attempts, statuses, expected) in cases {
        let observations = observe(Target::Service(victim()), attempts, statuses);
        assert_eq!(outcome(promise, &incident(impact, 45), &observations), expected, "{attempts} {statuses:?}");
    }
}

#[test]
fn volume_has_one_writer_and_loses_only_its_last_writes() {
    // A letter is a node. The write of a capital letter is lost.
    let cases = [
        ("aaaa", 10, [ABSENT, KEPT]),
        ("aAAbb", 20, [KEPT, KEPT]),
        ("aAbAb", 10, [BROKEN, KEPT]),
        ("aaAA", 10, [ABSENT, BROKEN]),
        ("aAabb", 20, [KEPT, BROKEN]),
        ("aAAAAAAAAAAAAAAb", 140, [KEPT, BROKEN]),
        ("", 10, [ABSENT, UNKNOWN]),
    ];

    for (text, began, expected) in cases {
        let writes = timeline(text, |letter| {
            let node = letter.to_ascii_lowercase().to_string();
            VolumeWrite { id: letter.is_lowercase().into(), instance: node.clone(), node }
        });

        let began = seconds(began);
        let one_writer = volume::one_writer(&writes, began).as_ref().map_or(ABSENT, label);
        let bounded_loss = label(&volume::bounded_loss(&writes, &[1].into(), began));
        assert_eq!([one_writer, bounded_loss], expected, "{text}");
    }
}

#[test]
fn report_separates_what_mesh_lost_from_what_was_unavoidable() {
    let only_pod = "unavoidable, because the only pod ran on a faulty node";
    let cases = [
        (Target::Pool, "....", "no client failed".to_owned()),
        (
            Target::Api,
            ".xx.",
            "lost by Mesh: API 2 failed, until 11.0 s after the fault; status listed no cause".into(),
        ),
        (
            Target::Pool,
            ".x.x.",
            "lost by Mesh: pool address 2 failed, until 1.0 s after the fault, until 6.0 s after the repair; status \
             listed `paths` of node-2 after 11 s"
                .into(),
        ),
        (Target::Service(victim()), ".xxx.", format!("{only_pod}: Service 3 failed")),
        (Target::Talking(victim()), ".xr.", format!("{only_pod}: talking connection 1 interrupted and 1 lost")),
    ];

    for (target, attempts, expected) in cases {
        let mut observations = observe(target, attempts, ["..p.", "...."]);
        observations.ejections.known_until = Duration::MAX;
        assert_eq!(assess(&incident(Impact::Other, 15), &layout(), &observations).lines(), [expected]);
    }
}

#[test]
fn only_a_suspect_may_be_ejected() {
    let cases = [
        (&[][..], &[][..], 60, KEPT),
        (&["node-2"], &["node-2"], 60, KEPT),
        (&["node-2"], &["node-1", "node-2"], 60, BROKEN),
        (&[], &["node-2"], 60, BROKEN),
        (&[], &["node-2"], 20, BROKEN),
        (&[], &[], 20, UNKNOWN),
    ];

    for (suspects, ejected, known_until, expected) in cases {
        let suspects = suspects.iter().copied().map(String::from).collect();
        let incident = Incident { suspects, ..incident(Impact::Other, 45) };

        let mut observations = Observations::default();
        observations.ejections.new = ejected.iter().copied().map(String::from).collect();
        observations.ejections.known_until = seconds(known_until);
        assert_eq!(outcome(Promise::NO_EJECTION, &incident, &observations), expected, "{incident:?} {ejected:?}");
    }
}

#[test]
fn cluster_has_not_recovered_while_a_node_is_ejected() {
    let mut observations = Observations::default();
    observations.ejections.current.insert("node-2".into());
    assert_eq!(observations.unhealthy_nodes(Duration::ZERO), ["node-2 is ejected"]);
}

#[test]
fn every_responding_node_must_report_an_outage() {
    let cases = [
        ("short failures", "xxx.xxx", [".......", "......."], None),
        ("the client was down", "xx---xx", [".......", "......."], None),
        ("reported in time", ".xxxxx.", ["....pp.", "..pppp."], Some("")),
        ("reported late", ".xxxxx.", [".....p.", "..pppp."], Some("node-1")),
        ("cleared too early", "xxxxxxx", ["ppppppp", ".pp...."], Some("node-2")),
        ("an unrelated problem", "xxxxxxx", ["bbbbbbb", "ppppppp"], Some("node-1")),
        ("reported only outside it", ".xxxxx.", ["p.....p", "p.....p"], Some("node-1 node-2")),
        ("one node was down", "xxxxxxx", ["ppppppp", "-----.p"], Some("")),
        ("no node responded", "xxxxxxx", ["-------", "-------"], Some("node-1 node-2")),
    ];

    for (case, attempts, statuses, expected) in cases {
        let observations = observe(Target::Service(victim()), attempts, statuses);
        let client = client(Target::Service(victim()));

        let outage = outages::long_outages(&observations, &client).pop();
        let unreported = outage.map(|period| outages::unreported_on(&observations, &client, &period).join(" "));
        assert_eq!(unreported.as_deref(), expected, "{case}");

        let is_kept = outages::all_listed(&observations).map(|outcome| outcome == Outcome::Kept);
        assert_eq!(is_kept, expected.map(str::is_empty), "{case}");
    }
}

#[test]
fn problem_must_fit_the_target_and_name_a_node_on_the_path() {
    let cases = [
        (Target::Service(victim()), problem("members", "node-2", ""), true),
        (Target::Service(victim()), problem("members", "node-3", ""), false),
        (Target::Service(victim()), problem("paths", "node-3", "cannot reach node-1, node-4"), true),
        (Target::Service(victim()), problem("paths", "node-3", "cannot reach node-10"), false),
        (Target::Service(victim()), problem("quorum", "node-1", ""), false),
        (Target::Ingress(victim()), problem("routes", "", ""), true),
        (Target::Api, problem("quorum", "node-3", ""), true),
        (Target::Api, problem("paths", "node-1", ""), true),
        (Target::Api, problem("containerd", "node-1", ""), false),
        (Target::UpstreamDns, problem("dns upstreams", "node-1", ""), true),
        (Target::ClusterDns, problem("dns upstreams", "node-1", ""), false),
    ];

    for (target, problem, expected) in cases {
        let client = client(target);
        assert_eq!(outages::explains(&problem, &client), expected, "{client}: {problem:?}");
    }
}

#[test]
fn recovery_needs_recent_results_without_any_failure() {
    // The numbers of failing clients and unhealthy nodes after the first sample.
    let cases = [
        ("w..", ["p..", "-.."], [0, 0]),
        (".x.", ["...", ".b."], [1, 1]),
        (".w.", ["...", "..."], [1, 0]),
        ("..-", ["..-", "..."], [1, 1]),
        (".", [".", "."], [1, 2]),
    ];

    let since = Duration::from_secs(10);
    for (attempts, statuses, expected) in cases {
        let observed = observe(Target::Service(victim()), attempts, statuses);
        let verdicts = [observed.failing_clients(since, |_| true), observed.unhealthy_nodes(since)];
        assert_eq!(verdicts.map(|lines| lines.len()), expected, "{attempts} {statuses:?}");
    }
}
