//! Tables for the pure parts: the list, summaries, the debounce, and the evaluation of each check.

use std::path::Path;

use api_json::json;
use membership_core::NodeId;
use net_cluster::gossip::SECTION_BYTES_MAX;
use node_base::handles::problems::{CLUSTER, Severity};
use node_base::handles::{RouteProblem, RouteProblems};

use super::list::{Contact, LISTED_MAX, combine};
use super::summary::{OverlayState, Summary};
use super::*;

/// Returns the members `n0`, `n1` and so on: `v` is a voter, `w` a worker and `h` a voter behind a NAT. A capital letter
/// is unreachable, `O` is an outdated voter, and `?` is a voter that is still awaited.
pub(crate) fn cluster(letters: &str) -> Vec<MemberHealth> {
    let member = |(index, letter): (usize, char)| {
        let kind = letter.to_ascii_lowercase();
        let role = if kind == 'w' { "worker" } else { "voter" };
        let reachability = if kind == 'h' { json!({ "barrier": "nat", "site": "home" }) } else { json!({}) };
        let record = json!({
            "id": NodeId(index as u64), "name": format!("n{index}"), "key": "00".repeat(32), "role": role,
            "addresses": ["203.0.113.1:7443"], "apiAddresses": [], "reachability": reachability,
        });

        MemberHealth {
            member: Arc::new(api_json::from_value(record).unwrap()),
            contact: match letter {
                '?' => Contact::Awaited,
                'A'..='Z' => Contact::Unreachable,
                _ => Contact::Reachable,
            },
            is_outdated: letter == 'O',
            lacks_control: letter == 'C',
            summary: Some(Summary { has_started: true, overlay: OverlayState::Up, ..Summary::default() }),
            cluster_problems: Vec::new(),
        }
    };
    letters.chars().enumerate().map(member).collect()
}

fn names(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("{} {}", problem.node, problem.name)).collect::<Vec<_>>().join(", ")
}

fn broken(check: &str) -> Problem {
    Problem::fail(check, "broken", "fix it")
}

#[test]
fn backup_ages_are_ignored_only_while_the_leaders_clock_is_wrong() {
    for (case, reporter, problem, expected) in [
        ("the leader's clock is wrong", 0, broken("clock"), false),
        ("a follower's clock is wrong", 1, broken("clock"), true),
        ("the leader reports another clock", 0, Problem::warn("clock", "differs", "set it"), true),
        ("the leader has another problem", 0, broken("dns"), true),
    ] {
        let mut members = cluster("vvv");
        members[reporter].summary.as_mut().unwrap().problems.push(problem);

        assert_eq!(cluster::trusts_leader_clock(Some(NodeId(0)), &members), expected, "{case}");
    }
}

#[test]
fn derives_lost_members_quorum_and_relays() {
    for (members, expected) in [
        ("v", ""),
        ("vw", ""),
        ("vhh", ""),
        ("hhh", ""),
        ("v??", ""),
        ("vvVW", "n2 voters, n3 members"),
        ("Vw", "(cluster) quorum, n0 voters"),
        ("vVV", "(cluster) quorum, n1 voters, n2 voters"),
        ("Vhh", "(cluster) relays, n0 voters"),
    ] {
        let problems = combine(&cluster(members));
        assert_eq!(names(&problems), expected, "{members}");

        let fixes: String = problems.iter().map(|problem| problem.suggested_fix.as_str()).collect();
        let impossible = if expected.contains("quorum") { "mesh remove" } else { "mesh recover" };
        assert!(!fixes.contains(impossible), "{fixes}");
    }
}

#[test]
fn member_with_a_live_data_plane_is_not_to_be_removed() {
    let problems = combine(&cluster("vvC"));

    assert_eq!(names(&problems), "n2 voters");
    assert!(!problems[0].suggested_fix.contains("mesh remove"), "{problems:?}");
}

#[test]
fn outdated_members_are_to_be_upgraded_and_not_given_up() {
    for (members, expected) in [("vvO", "n2 release"), ("vOO", "(cluster) quorum, n1 release, n2 release")] {
        let problems = combine(&cluster(members));
        assert_eq!(names(&problems), expected);

        for Problem { suggested_fix: fix, .. } in problems {
            assert!(fix.contains("to 0.4.0") && !fix.contains("recover") && !fix.contains("remove"), "{fix}");
        }
    }
}

#[test]
fn lists_what_a_member_may_report() {
    // The last member publishes the problem.
    for (members, problem, expected) in [
        ("vw", broken("dns"), "n1 dns"),
        ("vW", broken("dns"), "n1 members"),
        ("Vw", broken("dns"), "(cluster) quorum, n1 dns, n0 voters"),
        ("Vw", broken("api"), "(cluster) quorum, n0 voters"),
        ("vw", broken("dns").on("n0"), "n1 dns"),
        ("vw", broken("api").on("n0"), "n0 api"),
        ("vw", broken("api").on("removed"), ""),
        ("vWw", broken("api").on("n1"), "n1 members"),
        ("vw", broken("d\"}\nns"), "n1 dns"),
    ] {
        let mut members = cluster(members);
        members.last_mut().unwrap().summary.as_mut().unwrap().problems.push(problem);
        assert_eq!(names(&combine(&members)), expected);
    }

    let mut members = cluster("vw");
    members[1].summary.as_mut().unwrap().problems = vec![broken("api").on("n0"), broken("clock")];
    assert_eq!(names(&combine(&members)), "n1 clock");

    let mut members = cluster("vvw");
    for (health, check) in members.iter_mut().zip(["routes", "routes", "backups"]) {
        health.cluster_problems.push(broken(check).on(CLUSTER));
    }
    assert_eq!(names(&combine(&members)), "(cluster) routes");
}

#[test]
fn voter_lists_the_volumes_that_do_not_fit_into_gossip() {
    let volume = |index: usize| Problem::warn("volumes", "m".repeat(300), "").about(index.to_string()).on("n2");
    let scanned: Vec<_> = (0..40).map(volume).collect();

    for (local, is_complete) in [(0, true), (3, false)] {
        let mut members = cluster("vvVw");
        members[..2].iter_mut().for_each(|voter| voter.cluster_problems = summary::fit(scanned.clone(), CLUSTER));
        list::show_every_volume(&mut members, NodeId(local), &scanned);

        let listed = names(&combine(&members));
        assert_eq!(listed.matches("n2 volumes").count() == 40, is_complete, "{listed}");
        assert_eq!(listed.contains("(cluster) problems"), !is_complete, "{listed}");
    }
}

#[test]
fn bounds_keep_each_check_and_count_the_rest() {
    let route = |index: usize| Problem::warn("routes", "é\"".repeat(index * 9), "").about(index.to_string());
    let problems = (0..100).map(route).chain([Problem::warn("backups", "", ""), broken("dns")]).collect();

    let problems = summary::fit(problems, &"n".repeat(253));
    assert!(names(&problems).starts_with(" dns,  routes,  backups"));
    assert!(problems.last().unwrap().message.starts_with(&format!("{} more", 103 - problems.len())));
    assert!(serde_json::to_vec(&Summary { problems, ..Summary::default() }).unwrap().len() <= SECTION_BYTES_MAX);

    let listed = combine(&cluster(&format!("V{}", "W".repeat(300))));
    assert_eq!((listed.len(), listed[0].name.as_str()), (LISTED_MAX + 1, "quorum"));
}

#[test]
fn reads_the_stored_sample_with_fields_of_a_later_release() {
    let sample = r#"{"hasStarted":true,"overlay":"isolated","later":1,"problems":[
        {"node":"","name":"dns","subject":"","state":"fail","message":"broken","suggestedFix":"fix it"},
        {"name":"new","state":"later","message":"","suggestedFix":""}]}"#;

    let problems = vec![broken("dns"), Problem::warn("new", "", "")];
    let expected = Summary { has_started: true, overlay: OverlayState::Isolated, problems, ..Summary::default() };
    assert_eq!(serde_json::from_str::<Summary>(sample).unwrap(), expected);
}

#[test]
fn debounce_hides_blips_and_drifting_text() {
    // One letter per round: the problem's message, or a dot if there is none.
    for (found, expected) in
        [("aa..aa..", "........"), ("aaaa...", "..aaa.."), ("a.a.a.a.", "....aaaa"), ("abcdeff", "..aaaaf")]
    {
        let mut debounce = debounce::Debounce::default();
        let round = |letter: char| {
            let problem = (letter != '.').then(|| Problem::fail("dns", letter, ""));
            debounce.update(Vec::from_iter(problem)).pop().map_or(".".to_owned(), |problem| problem.message)
        };
        assert_eq!(found.chars().map(round).collect::<String>(), expected);
    }
}

#[test]
fn dead_path_is_reported_where_its_cause_is() {
    use OverlayState::{Isolated, Off, Up};

    // The members, what n1 publishes, the dead paths of n0, and what n0 reports.
    for (members, published, dead, state, reported) in [
        ("vvv", Some(Up), vec![], Up, None),
        ("vvv", Some(Up), vec![1], Up, Some("n1")),
        ("vvv", Some(Up), vec![1, 2], Isolated, Some("n1, n2")),
        ("vvv", Some(Isolated), vec![1], Up, None),
        ("vw", Some(Isolated), vec![1], Isolated, Some("n1")),
        ("vw", Some(Off), vec![1], Up, None),
        ("vW", Some(Up), vec![1], Up, None),
        ("vw", None, vec![1], Up, None),
    ] {
        let mut members = cluster(members);
        members[1].summary = published.map(|overlay| Summary { overlay, ..Summary::default() });
        let alive = (1..3).map(|id| (NodeId(id), !dead.contains(&id))).collect();

        let (found, problem) = paths::PathChecker::default().check(NodeId(0), &members, &alive);
        let expected = reported.map(|peers| format!("no pod traffic passes between n0 and {peers}"));
        assert_eq!((found, problem.map(|problem| problem.message)), (state, expected), "{published:?} {dead:?}");
    }
}

#[test]
fn grades_disks() {
    for (free_gib, free_percent, free_inodes_percent, is_read_only, expected) in [
        (0, 10, 100, false, None),
        (80, 2, 100, false, None),
        (4, 9, 100, false, Some(Severity::Warn)),
        (4, 2, 100, false, Some(Severity::Warn)),
        (0, 2, 100, false, Some(Severity::Fail)),
        (80, 50, 0, false, Some(Severity::Fail)),
        (80, 50, 100, true, Some(Severity::Fail)),
    ] {
        let usage = disks::Usage { free_bytes: free_gib << 30, free_percent, free_inodes_percent, is_read_only };
        assert_eq!(disks::evaluate("n0", Path::new("/data"), usage).map(|problem| problem.state), expected);
    }
}

#[test]
fn reads_node_conditions() {
    for (kind, status, expected) in [
        ("Ready", "True", ""),
        ("Ready", "False", "n0 node"),
        ("DiskPressure", "False", ""),
        ("DiskPressure", "True", "n0 disk space"),
        ("MemoryPressure", "True", "n0 memory"),
    ] {
        let node = json!({ "status": { "conditions": [{ "type": kind, "status": status }] } });
        assert_eq!(names(&host::of_conditions("n0", api_views::Node::of(&node))), expected);
    }
}

#[test]
fn lists_each_route_with_its_fix() {
    let route = |index| RouteProblem {
        object: format!("Ingress shop/web-{index}"),
        reason: String::new(),
        services: Default::default(),
        message: "Service shop/web does not exist; create it".to_owned(),
    };

    let problems = cluster::of_routes(&RouteProblems { objects: 10, problems: (0..10).map(route).collect() });
    let problems = summary::fit(problems, CLUSTER);
    assert_eq!(problems.len(), 10);
    assert!(problems.iter().all(|problem| problem.suggested_fix == "create it"));
}
