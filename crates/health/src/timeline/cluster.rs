//! Turns successive observations of the members, the leader and the problems into timeline entries.

use std::collections::BTreeMap;
use std::time::Instant;

use jiff::SignedDuration;
use membership_core::Role;
use node_base::handles::problems::{CLUSTER, Problem};
use node_base::handles::timeline::{Entry, EntryKind};

/// The checks that only repeat that a member is lost.
const REACHABILITY_CHECKS: [&str; 2] = ["members", "voters"];

#[derive(Clone, Copy, Debug)]
pub(super) struct MemberState {
    pub(super) role: Role,
    pub(super) is_lost: bool,
}

/// What a node knows at one moment. Members are identified by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) members: BTreeMap<String, MemberState>,
    pub(super) leader: Option<String>,
    pub(super) problems: Vec<Problem>,
}

struct OpenProblem {
    problem: Problem,
    began: Instant,
}

/// Remembers what has been reported.
#[derive(Default)]
pub(super) struct ClusterTracker {
    members: BTreeMap<String, MemberState>,
    lost_since: BTreeMap<String, Instant>,
    leader: Option<String>,
    problems: BTreeMap<[String; 3], OpenProblem>,
}

impl ClusterTracker {
    /// Returns what has changed since the last observation.
    pub(super) fn update(&mut self, observation: Observation, now: Instant) -> Vec<Entry> {
        let mut entries = self.update_members(observation.members, now);

        // Every election has a moment without a leader. One that lasts is a problem.
        if let Some(leader) = observation.leader
            && self.leader.as_ref() != Some(&leader)
        {
            entries.push(Entry::new(EntryKind::Leader, &leader, format!("{leader} is the leader")));
            self.leader = Some(leader);
        }

        entries.extend(self.update_problems(observation.problems, now));
        entries
    }

    fn update_members(&mut self, members: BTreeMap<String, MemberState>, now: Instant) -> Vec<Entry> {
        let mut entries = Vec::new();

        for (name, member) in &members {
            if !member.is_lost {
                if let Some(since) = self.lost_since.remove(name) {
                    let message = format!("{name} is reachable again after {}", elapsed(since, now));
                    entries.push(Entry::new(EntryKind::Returned, name, message));
                }
            } else if !self.lost_since.contains_key(name) {
                self.lost_since.insert(name.clone(), now);
                entries.push(Entry::new(EntryKind::Lost, name, format!("{name} is unreachable")));
            }

            let is_voter = member.role == Role::Voter;
            if self.members.get(name).is_some_and(|before| (before.role == Role::Voter) != is_voter) {
                let change = if is_voter { "now" } else { "no longer" };
                entries.push(Entry::new(EntryKind::Role, name, format!("{name} is {change} a voter")));
            }
        }

        for name in self.members.keys().filter(|name| !members.contains_key(*name)) {
            self.lost_since.remove(name);
            entries.push(Entry::new(EntryKind::Role, name, format!("{name} is no longer a member")));
        }

        self.members = members;
        entries
    }

    /// Returns an entry for each problem that has begun or ended since the last call.
    fn update_problems(&mut self, problems: Vec<Problem>, now: Instant) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut previous = std::mem::take(&mut self.problems);

        for problem in problems {
            let identity = problem.identity().map(str::to_owned);
            if REACHABILITY_CHECKS.contains(&problem.name.as_str()) || self.problems.contains_key(&identity) {
                continue;
            }

            let open = previous.remove(&identity).unwrap_or_else(|| {
                let message = format!("problem began{}: {}", location(&problem), problem.message);
                entries.push(Entry::new(EntryKind::Began, &problem.node, message));
                OpenProblem { problem, began: now }
            });
            self.problems.insert(identity, open);
        }

        for (identity, open) in previous {
            // A lost member's problems leave the list, but nobody knows whether they have ended.
            if self.lost_since.contains_key(&open.problem.node) {
                self.problems.insert(identity, open);
                continue;
            }

            let OpenProblem { problem, began } = open;
            let message =
                format!("problem ended{} after {}: {}", location(&problem), elapsed(began, now), problem.message);
            entries.push(Entry::new(EntryKind::Ended, &problem.node, message));
        }

        entries
    }
}

fn location(problem: &Problem) -> String {
    if problem.node == CLUSTER { String::new() } else { format!(" on {}", problem.node) }
}

/// Formats a duration in whole seconds, such as `1m 30s`.
fn elapsed(since: Instant, now: Instant) -> String {
    let seconds = i64::try_from(now.duration_since(since).as_secs()).unwrap_or(i64::MAX);
    format!("{:#}", SignedDuration::from_secs(seconds))
}
