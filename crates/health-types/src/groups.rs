//! Groups problems by their cause, so that one dead node is one entry with one list of steps. Does no I/O.
//!
//! Each reader derives the groups from the flat list, which stays the format of gossip, metrics and webhook events.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::problem::{
    APPLICATION, BACKUPS, CLUSTER, LOST_WRITES, Problem, Severity, VOLUME_FENCE, VOLUME_LEASE, VOLUMES,
};
use crate::verdict::Verdict;

const QUORUM: &str = "quorum";
const ROUTES: &str = "routes";

/// The checks that find a member unreachable.
const UNREACHABLE: [&str; 3] = ["voters", "members", "release"];

/// The check that reports an ejected member.
const FITNESS: &str = "fitness";

/// The check of a node's API, and the subject of its problem if the cause is a blocked port.
const API: &str = "api";
const PORT: &str = "port";

/// The checks that find a node's disk broken. The first one is about the data directory, which usually has the volumes.
const DISK_LATENCY: &str = "disk latency";
const VOLUME_DISK: &str = "volume disk";

/// The checks that fail on a node whose network link is bad. Their own steps would then mislead.
const NEEDS_LINK: [&str; 3] = [API, "paths", "ready"];

/// The checks whose failure keeps a reachable node's pods from serving.
const HOST_FAULTS: [&str; 4] = [VOLUME_FENCE, DISK_LATENCY, "forwarding", "paths"];

/// The checks that fail on a node as soon as it has no quorum.
const NEEDS_QUORUM: [&str; 3] = ["ready", VOLUME_FENCE, VOLUME_LEASE];

/// A problem, and the problems that follow from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProblemGroup<'a> {
    /// The worst severity in the group.
    pub state: Severity,
    /// The problem to fix.
    pub cause: &'a Problem,
    /// The problems that end with it, failures first.
    pub consequences: Vec<&'a Problem>,
    /// What to do, in order. A step that loses nothing comes first.
    pub next_steps: Vec<&'a str>,
}

/// Groups problems, with failures first. Every problem is in exactly one group. `verdicts` tie routes to workloads.
pub fn by_cause<'a>(problems: &'a [Problem], verdicts: &[Verdict]) -> Vec<ProblemGroup<'a>> {
    let causes = Causes::new(problems, verdicts);

    let mut consequences: BTreeMap<[&str; 3], Vec<&Problem>> = BTreeMap::new();
    let mut roots = Vec::new();
    for problem in problems {
        match causes.root_of(problem) {
            Some(root) => consequences.entry(root.identity()).or_default().push(problem),
            None => roots.push(problem),
        }
    }

    let mut groups = Vec::new();
    for cause in roots {
        let mut consequences = consequences.remove(&cause.identity()).unwrap_or_default();
        consequences.sort_by_key(|problem| (problem.state, problem.name == BACKUPS));

        let state = consequences.iter().map(|problem| problem.state).fold(cause.state, Severity::min);
        groups.push(ProblemGroup { state, cause, next_steps: next_steps(cause, &consequences), consequences });
    }

    groups.sort_by_key(|group| group.state);
    groups
}

/// Returns whether a message blames a node, as in "on node-2" or "node node-2". A pod can have the name of a node.
pub fn blames(message: &str, node: &str) -> bool {
    let words: Vec<&str> = message.split(' ').collect();
    words.windows(2).any(|pair| {
        matches!(pair[0], "node" | "on" | "because") && pair[1].trim_end_matches([',', ';', ':', '.']) == node
    })
}

/// The problems that can have consequences.
struct Causes<'a, 'v> {
    quorum: Option<&'a Problem>,
    /// The members that are unreachable, and then those that are ejected.
    lost_members: Vec<&'a Problem>,
    blocked_ports: Vec<&'a Problem>,
    disks: Vec<&'a Problem>,
    host_faults: Vec<&'a Problem>,
    /// The route problems that the voters have found, which name the Service.
    routes: Vec<&'a Problem>,
    verdicts: &'v [Verdict],
}

impl<'a, 'v> Causes<'a, 'v> {
    fn new(problems: &'a [Problem], verdicts: &'v [Verdict]) -> Self {
        let named = |names: &[&str]| -> Vec<&'a Problem> {
            problems.iter().filter(|problem| names.contains(&problem.name.as_str())).collect()
        };

        Self {
            quorum: named(&[QUORUM]).pop(),
            lost_members: [named(&UNREACHABLE), named(&[FITNESS])].concat(),
            blocked_ports: named(&[API]).into_iter().filter(|problem| problem.subject == PORT).collect(),
            disks: [named(&[DISK_LATENCY]), named(&[VOLUME_DISK])].concat(),
            host_faults: named(&HOST_FAULTS),
            routes: named(&[ROUTES]).into_iter().filter(|problem| problem.node == CLUSTER).collect(),
            verdicts,
        }
    }

    /// Returns the start of a problem's chain of causes, or `None` if the problem is one itself.
    ///
    /// A chain ends, because each step leads to an earlier field of this type, or to an earlier check in a field.
    fn root_of(&self, problem: &Problem) -> Option<&'a Problem> {
        let cause = self.cause_of(problem)?;
        Some(self.root_of(cause).unwrap_or(cause))
    }

    fn cause_of(&self, problem: &Problem) -> Option<&'a Problem> {
        let own_node = self.lost_members.iter().copied().find(|lost| lost.node == problem.node);

        match problem.name.as_str() {
            // Lost writes do not return with the node.
            QUORUM | LOST_WRITES => None,
            name if UNREACHABLE.contains(&name) => self.quorum,
            FITNESS => own_node.filter(|lost| lost.name != FITNESS),
            name if NEEDS_QUORUM.contains(&name) => self.quorum.or(own_node),
            API if problem.subject != PORT => own_node.or_else(|| self.of_api_failure(problem)),
            APPLICATION => self.of_workload(&problem.message),
            ROUTES => self.of_route(&problem.subject).or(own_node),
            VOLUMES | BACKUPS => own_node
                .or_else(|| blamed(&self.lost_members, &problem.message))
                .or_else(|| blamed(&self.disks, &problem.message)),
            VOLUME_DISK => own_node.or_else(|| {
                self.disks.iter().copied().find(|disk| disk.name == DISK_LATENCY && disk.node == problem.node)
            }),
            _ => own_node,
        }
    }

    /// Returns the fault at either end of failed API requests. A sick node finds every other node's API broken.
    fn of_api_failure(&self, problem: &Problem) -> Option<&'a Problem> {
        let is_at_an_end = |cause: &&Problem| {
            cause.node == problem.node || problem.message.starts_with(&format!("API requests from {} ", cause.node))
        };
        self.lost_members.iter().chain(&self.blocked_ports).copied().find(is_at_an_end)
    }

    fn of_workload(&self, message: &str) -> Option<&'a Problem> {
        blamed(&self.lost_members, message).or_else(|| blamed(&self.host_faults, message))
    }

    /// Returns the cause of the workload behind a route whose Service has no endpoints.
    fn of_route(&self, object: &str) -> Option<&'a Problem> {
        let route = self.routes.iter().find(|route| route.subject == object)?;
        let is_behind_route = |verdict: &&Verdict| {
            let namespace = &verdict.id.namespace;
            let mut services = verdict.services.iter();
            services.any(|service| route.message.contains(&format!("Service {namespace}/{service} has no ready")))
        };

        let mut causes = self.verdicts.iter().filter(is_behind_route).filter_map(|verdict| verdict.cause.as_ref());
        causes.find_map(|cause| self.of_workload(&cause.message))
    }
}

fn blamed<'a>(candidates: &[&'a Problem], message: &str) -> Option<&'a Problem> {
    candidates.iter().copied().find(|candidate| blames(message, &candidate.node))
}

/// Returns the cause's repair, then the steps of its consequences, and then the cause's last resorts.
fn next_steps<'a>(cause: &'a Problem, consequences: &[&'a Problem]) -> Vec<&'a str> {
    if consequences.is_empty() {
        return vec![cause.suggested_fix.as_str()];
    }

    let mut added: Vec<&str> = consequences.iter().flat_map(|problem| added_steps(cause, problem)).collect();
    // `mesh volume restore --node` rejects a volume whose replica is newer, so the failovers come before it.
    added.sort_by_key(|step| step.contains("mesh volume restore"));

    let mut own = steps_of(cause);
    let repair = own.next();

    let mut steps = Vec::new();
    for step in repair.into_iter().chain(added).chain(own) {
        if !steps.contains(&step) {
            steps.push(step);
        }
    }
    steps
}

/// Splits a suggested fix at each semicolon that is not part of a command in backticks.
fn steps_of(problem: &Problem) -> impl Iterator<Item = &str> {
    let mut is_in_command = false;
    let ends_step = move |character: char| {
        is_in_command ^= character == '`';
        character == ';' && !is_in_command
    };
    problem.suggested_fix.split(ends_step).map(str::trim_start)
}

/// Returns the steps of a consequence that the repair of its cause does not cover.
fn added_steps<'a>(cause: &Problem, consequence: &'a Problem) -> Vec<&'a str> {
    let steps = steps_of(consequence);

    match consequence.name.as_str() {
        // No command about a volume works without a quorum, except `mesh volume unfence`.
        VOLUMES if cause.name == QUORUM => Vec::new(),
        VOLUMES | VOLUME_FENCE | VOLUME_LEASE => steps.filter(|step| step.contains("`mesh volume ")).collect(),
        APPLICATION | BACKUPS | ROUTES => Vec::new(),
        // The other problems of an ejected member say what is broken there.
        name if cause.name == FITNESS && !NEEDS_LINK.contains(&name) => steps.collect(),
        _ => Vec::new(),
    }
}
