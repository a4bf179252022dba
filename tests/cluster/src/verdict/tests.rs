//! Tests the verdicts on timelines with one character for every 10 s.

use super::*;

fn problem(check: &str, node: &str, message: &str) -> Problem {
    Problem { check: check.into(), node: node.into(), message: message.into() }
}

fn app() -> App {
    App { name: "web".into(), node: Some("node-2".into()), padding: 0 }
}

fn timeline<T>(text: &str, value: fn(char) -> T) -> Vec<Sample<T>> {
    let sample = |(index, symbol)| Sample { at: Duration::from_secs(10) * index, value: value(symbol) };
    (0..).zip(text.chars()).map(sample).collect()
}

fn observe(attempts: &str, statuses: [&str; 2]) -> Observations {
    let attempt = |symbol| match symbol {
        '.' => Attempt::Succeeded,
        'x' => Attempt::Failed("timeout".into()),
        'w' => Attempt::WrongPod("db".into()),
        _ => Attempt::NotRunning,
    };
    let status = |symbol| match symbol {
        '.' => Some(Vec::new()),
        'p' => Some(vec![problem("paths", "node-2", "")]),
        'b' => Some(vec![problem("backups", "node-2", "")]),
        _ => None,
    };

    let client = PodClient { node: "node-1".into(), target: Target::Service(app()) };
    let nodes = ["node-1", "node-2"].map(String::from);
    Observations {
        attempts: [(client, timeline(attempts, attempt))].into(),
        statuses: nodes.into_iter().zip(statuses.map(|text| timeline(text, status))).collect(),
    }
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
        let observations = observe(attempts, statuses);
        let unreported = observations.outages().first().map(|outage| outage.unreported_on.join(" "));
        assert_eq!(unreported.as_deref(), expected, "{case}");
        assert_eq!(observations.outages_by_kind()["Service"], usize::from(expected.is_some()), "{case}");
    }
}

#[test]
fn problem_must_fit_the_target_and_name_a_node_on_the_path() {
    let cases = [
        (Target::Service(app()), problem("members", "node-2", ""), true),
        (Target::Service(app()), problem("members", "node-3", ""), false),
        (Target::Service(app()), problem("paths", "node-3", "cannot reach node-1, node-4"), true),
        (Target::Service(app()), problem("paths", "node-3", "cannot reach node-10"), false),
        (Target::Service(app()), problem("quorum", "node-1", ""), false),
        (Target::Ingress(app()), problem("routes", "", ""), true),
        (Target::Api, problem("quorum", "node-3", ""), true),
        (Target::Api, problem("paths", "node-1", ""), false),
        (Target::UpstreamDns, problem("dns upstreams", "node-1", ""), true),
        (Target::ClusterDns, problem("dns upstreams", "node-1", ""), false),
    ];

    for (target, problem, expected) in cases {
        let client = PodClient { node: "node-1".into(), target };
        assert_eq!(problem.explains(&client), expected, "{client}: {problem:?}");
    }
}

#[test]
fn recovery_needs_recent_results_without_any_failure() {
    // The numbers of failing clients, unhealthy nodes and wrong pods after the first sample.
    let cases = [
        ("w..", ["p..", "-.."], [0, 0, 0]),
        (".x.", ["...", ".b."], [1, 1, 0]),
        (".w.", ["...", "..."], [1, 0, 1]),
        ("..-", ["..-", "..."], [1, 1, 0]),
        (".", [".", "."], [1, 2, 0]),
    ];

    let since = Duration::from_secs(10);
    for (attempts, statuses, expected) in cases {
        let observed = observe(attempts, statuses);
        let verdicts =
            [observed.failing_clients(since, |_| true), observed.unhealthy_nodes(since), observed.wrong_pods(since)];
        assert_eq!(verdicts.map(|lines| lines.len()), expected, "{attempts} {statuses:?}");
    }
}
