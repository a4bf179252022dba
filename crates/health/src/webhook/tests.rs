//! Runs three planners against a simulated webhook.

use health_types::problem::APPLICATION;

use super::ledger::ProblemId;
use super::plan::Event;
use super::*;
use crate::list::Contact;
use crate::tests::cluster;

struct Simulation {
    planners: Vec<Planner>,
    members: Vec<MemberHealth>,
    /// The senders whose requests fail.
    offline: Vec<usize>,
    now: Instant,
}

impl Simulation {
    fn new() -> Self {
        let planners = (0..3).map(|_| Planner::new(Ledger::default())).collect();
        Self { planners, members: cluster("vvv"), offline: Vec::new(), now: Instant::now() }
    }

    /// Runs a group of senders that reach each other, and returns what the webhook received.
    fn run(&mut self, group: &[usize], problems: &[Problem], seconds: u64) -> Vec<String> {
        let mut received = Vec::new();

        for _ in 0..seconds / PERIOD.as_secs() {
            self.now += PERIOD;
            // Gossip takes a whole round.
            let ledgers: Vec<_> = group.iter().map(|sender| self.planners[*sender].ledger.clone()).collect();
            let is_first_failing = self.planners[group[0]].is_failing();

            for (rank, sender) in group.iter().enumerate() {
                let planner = &mut self.planners[*sender];
                planner.ledger.merge(&ledgers);

                let turn = Turn { rank, senders: group.len(), is_first_failing };
                let events = planner.plan(problems, &self.members, Some(turn), self.now);
                if events.is_empty() {
                    continue;
                }

                let is_online = !self.offline.contains(sender);
                planner.on_attempt(&events, is_online, self.now);
                received.extend(events.iter().filter(|_| is_online).map(|event| match event {
                    Event::Began(problem) => format!("{sender} began {}", problem.name),
                    Event::Ended(id) => format!("{sender} ended {}", id.parts()[1]),
                }));
            }
        }
        received
    }
}

const ALL: &[usize] = &[0, 1, 2];
const NOTHING: [&str; 0] = [];

fn failing(check: &str) -> [Problem; 1] {
    [Problem::fail(check, "broken", "fix it").on("n2")]
}

#[test]
fn reports_each_lasting_change_once() {
    let mut simulation = Simulation::new();
    assert_eq!(simulation.run(ALL, &failing("dns"), 10), NOTHING);
    assert_eq!(simulation.run(ALL, &[], 60), NOTHING);

    for _ in 0..2 {
        assert_eq!(simulation.run(ALL, &failing("voters"), 20), ["0 began voters"]);
        assert_eq!(simulation.run(ALL, &[], 10), NOTHING);
        assert_eq!(simulation.run(ALL, &failing("members"), 300), NOTHING);
        assert_eq!(simulation.run(ALL, &[], 300), ["0 ended members"]);
    }
}

#[test]
fn another_sender_takes_over_without_repeating() {
    let mut simulation = Simulation::new();
    assert_eq!(simulation.run(ALL, &failing("dns"), 30), ["0 began dns"]);
    assert_eq!(simulation.run(&[1, 2], &failing("dns"), 60), NOTHING);
    assert_eq!(simulation.run(&[2], &failing("paths"), 60), ["2 ended dns", "2 began paths"]);
    assert_eq!(simulation.run(ALL, &[], 300), ["0 ended paths"]);
}

#[test]
fn ends_what_both_sides_of_a_partition_began() {
    let mut simulation = Simulation::new();
    assert_eq!(simulation.run(&[0], &failing("ready"), 30), ["0 began ready"]);
    assert_eq!(simulation.run(&[1, 2], &failing("members"), 30), ["1 began members"]);
    assert_eq!(simulation.run(ALL, &[], 300), ["0 ended members", "0 ended ready"]);
}

#[test]
fn retries_through_other_senders_and_after_an_outage() {
    let mut simulation = Simulation::new();
    simulation.offline = vec![0, 1];
    assert_eq!(simulation.run(ALL, &failing("dns"), 300), ["2 began dns"]);
    assert_eq!(simulation.run(ALL, &[], 300), ["2 ended dns"]);
    assert!(!simulation.planners.iter().any(Planner::is_failing));

    simulation.offline = ALL.to_vec();
    simulation.run(ALL, &failing("paths"), 300);
    simulation.run(ALL, &[], 300);
    simulation.offline.clear();
    assert_eq!(simulation.run(ALL, &[], 300), ["0 began paths", "0 ended paths"]);
}

#[test]
fn backup_problem_does_not_end_because_a_clock_is_wrong() {
    let mut simulation = Simulation::new();
    assert_eq!(simulation.run(ALL, &failing("backups"), 30), ["0 began backups"]);

    simulation.members[0].summary.as_mut().unwrap().problems = failing("clock").into();
    assert_eq!(simulation.run(ALL, &[], 300), NOTHING);

    simulation.members = cluster("vvv");
    assert_eq!(simulation.run(ALL, &[], 30), ["0 ended backups"]);
}

#[test]
fn problem_does_not_end_because_its_node_dies() {
    let mut simulation = Simulation::new();
    assert_eq!(simulation.run(ALL, &failing("dns"), 30), ["0 began dns"]);

    simulation.members[2].contact = Contact::Unreachable;
    assert_eq!(simulation.run(&[0, 1], &[], 300), NOTHING);

    simulation.members.pop();
    assert_eq!(simulation.run(&[0, 1], &[], 30), ["0 ended dns"]);
}

#[test]
fn hundreds_of_old_problems_neither_repeat_nor_hold_back_a_new_one() {
    for check in ["routes", APPLICATION, "volume fence"] {
        let old = |index| Problem::fail(check, "", "").about(format!("{index:\"<100}")).on("n1");
        let mut problems: Vec<_> = (0..900).map(old).collect();

        let mut simulation = Simulation::new();
        let mut received = simulation.run(ALL, &problems, 10);

        // The new problem overtakes the backlog.
        let new = if check == "volume fence" { "dns" } else { "backups" };
        problems.push(Problem::warn(new, "", "").on("n2"));
        received.extend(simulation.run(ALL, &problems, 20));
        assert!(received.len() < 900 && received.contains(&format!("0 began {new}")), "{check}");

        received.extend(simulation.run(ALL, &problems, 60));
        assert_eq!(received.len(), problems.len());

        problems.push(old(900));
        assert_eq!(simulation.run(&[1, 2], &problems, 30), [format!("1 began {check}")]);

        let excerpt = simulation.planners[1].ledger.excerpt();
        assert_eq!(excerpt.digest, Some(simulation.planners[2].ledger.digest()));
        assert!(!excerpt.ledger.open().any(ProblemId::is_application));

        let json = serde_json::to_vec(&SenderState { excerpt, is_failing: false }).unwrap();
        assert!(json.len() <= net_cluster::gossip::SECTION_BYTES_MAX);
    }
}

#[test]
fn ledger_forgets_only_old_ends() {
    let id = |index: usize| ProblemId::of(&Problem::warn("routes", "", "").about(index.to_string()));
    let mut ledger = Ledger::default();
    (0..1100).for_each(|index| ledger.record(&id(index), index == 0));

    let entries: serde_json::Map<_, _> = serde_json::from_slice(&ledger.to_json()).unwrap();
    assert!(ledger.open().eq([&id(0)]));
    assert!(entries.len() == 1001 && entries.contains_key("/routes/1099"));
}

#[test]
fn degraded_application_is_reported_again_when_it_goes_down() {
    let degraded = [Problem::warn(APPLICATION, "", "").on("n2")];

    let mut simulation = Simulation::new();
    assert_eq!(simulation.run(ALL, &degraded, 60), ["0 began applications"]);
    assert_eq!(simulation.run(ALL, &failing(APPLICATION), 60), ["0 began applications"]);
    assert_eq!(simulation.run(ALL, &[plan::unknown_applications()], 60), NOTHING);
    assert_eq!(simulation.run(ALL, &degraded, 60), ["0 ended applications"]);
    assert_eq!(simulation.run(ALL, &[], 60), ["0 ended degraded applications"]);
}

#[test]
fn reads_the_stored_sample() {
    let state: SenderState = serde_json::from_str(r#"{"ledger":{"n2/dns/":3,"n1/api/":2},"isFailing":true}"#).unwrap();
    assert!(state.is_failing && state.excerpt.ledger.open().eq([&ProblemId::of(&failing("dns")[0])]));
}

#[test]
fn accepts_only_http_urls() {
    assert!(delivery::parse_url(b"https://hooks.test/a?token=b\n").is_ok());
    for url in ["", "hooks.test/a", "ftp://hooks.test/", "https://user:password@hooks.test/", "https://a b/"] {
        assert!(delivery::parse_url(url.as_bytes()).is_err(), "{url}");
    }
}
