//! Combines the members' summaries and their reachability into the cluster's list.

use std::collections::BTreeMap;
use std::sync::Arc;

use health_types::problem::NO_QUORUM_FIX;
use membership_core::fitness::Fault;
use membership_core::{Member, NodeId, Role};
use net_cluster::gossip;
use net_cluster::outdated::{self, PREVIOUS_RELEASE};
use node_base::handles::problems::{CLUSTER, Problem, Severity};

use super::summary::{self, CLUSTER_SECTION, OWN_SECTION, Summary};
use super::{HealthList, name_some};

/// Maximum length of the list. It also bounds the number of series of the metric.
pub(crate) const LISTED_MAX: usize = 200;

/// Whether this node reaches a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    Reachable,
    /// The member has just joined, or this node has just started.
    Awaited,
    Unreachable,
}

/// What this node knows about one member, or about itself.
#[derive(Clone, Debug)]
pub(crate) struct MemberHealth {
    pub(super) member: Arc<Member>,
    pub(super) contact: Contact,
    /// Whether it is unreachable because its release is too old.
    pub(super) is_outdated: bool,
    /// Whether its data plane reports that its control process serves no clients.
    pub(super) lacks_control: bool,
    /// `None` if the member's record has not arrived.
    pub(super) summary: Option<Summary>,
    /// The problems that the member has found in the replicated state.
    pub(super) cluster_problems: Vec<Problem>,
}

impl MemberHealth {
    /// Returns all members, sorted by ID.
    pub(super) fn of_all(health: &HealthList) -> Vec<Self> {
        let Some(feed) = health.members.feed.get() else { return Vec::new() };
        let records = health.gossip.records().borrow().clone();
        let live = health.members.liveness.live().borrow().clone();
        let expected = health.problems.expected_members.borrow().clone();
        let outdated = health.problems.outdated_members.lock().clone();
        let fitness = health.members.liveness.fitness.cluster.borrow().clone();

        let health_of = |member: &Arc<Member>| {
            let is_local = member.id == health.members.local_id;
            let is_outdated = outdated.contains(&member.id);
            let contact = if is_local || (live.contains(&member.id) && !is_outdated) {
                Contact::Reachable
            } else if expected.contains(&member.id) || is_outdated {
                Contact::Unreachable
            } else {
                Contact::Awaited
            };
            let record = records.get(&member.id);

            Self {
                member: member.clone(),
                contact,
                is_outdated,
                lacks_control: fitness.failing_since(member.id, Fault::Api).is_some(),
                summary: record.and_then(|record| record.section(OWN_SECTION)),
                cluster_problems: record.and_then(|record| record.section(CLUSTER_SECTION)).unwrap_or_default(),
            }
        };
        feed.members.iter().map(health_of).collect()
    }

    /// Returns whether the member is reachable and past its start.
    pub(super) fn is_running(&self) -> bool {
        self.contact == Contact::Reachable && self.summary.as_ref().is_none_or(|summary| summary.has_started)
    }

    /// Returns whether the member has found its own clock to be wrong. A mere warning may be about another member's.
    pub(super) fn has_wrong_clock(&self) -> bool {
        let mut problems = self.summary.iter().flat_map(|summary| &summary.problems);
        problems.any(|problem| problem.name == "clock" && problem.state == Severity::Fail)
    }

    pub(super) fn is_voter(&self) -> bool {
        self.member.role == Role::Voter
    }
}

/// Adds the problems of volumes that this voter has `scanned`, but could not fit into gossip. A dead node easily has
/// more, and each may need its own command.
pub(crate) fn show_every_volume(members: &mut [MemberHealth], local_id: NodeId, scanned: &[Problem]) {
    let is_local_voter = |health: &MemberHealth| health.member.id == local_id && health.is_voter();
    let (mut shown, rest): (Vec<_>, Vec<_>) = scanned.iter().cloned().partition(Problem::is_about_volume);
    if shown.is_empty() || !members.iter().any(is_local_voter) {
        return;
    }
    shown.extend(summary::fit(rest, CLUSTER));

    // All voters find the same problems, so their counts of omitted ones no longer apply.
    for health in members {
        health.cluster_problems.retain(|problem| problem.subject != summary::OMITTED);
        if is_local_voter(health) {
            health.cluster_problems = std::mem::take(&mut shown);
        }
    }
}

/// Returns the cluster's problems, however many there are.
pub(crate) fn combine_all(members: &[MemberHealth]) -> Vec<Problem> {
    let lost_quorum = lost_quorum(members);
    let has_quorum = lost_quorum.is_none();

    let mut problems = Vec::from_iter(lost_quorum);
    problems.extend(members.iter().filter_map(|health| unreachable(health, has_quorum)));
    problems.extend(lost_relays(members));
    problems.extend(incomplete(members));
    problems.extend(published(members, has_quorum));

    // Several members can report one problem. The sort is stable, so every reader keeps the same text.
    problems.sort_by(|left, right| left.identity().cmp(&right.identity()).then(left.state.cmp(&right.state)));
    problems.dedup_by(|left, right| left.identity() == right.identity());
    problems
}

/// Returns the cluster's list, failures first.
pub(crate) fn combine(members: &[MemberHealth]) -> Vec<Problem> {
    let mut problems = combine_all(members);

    if problems.len() > LISTED_MAX {
        let omitted = summary::omitted(problems.len() - LISTED_MAX, CLUSTER);
        problems = summary::by_priority(problems);
        problems.truncate(LISTED_MAX);
        problems.push(omitted);
    }

    problems.sort_by_key(|problem| problem.state);
    problems
}

/// Returns the problems that reachable members have published, except those that are about an unknown node or only
/// follow from another failure. The last summary of an unreachable member is out of date.
fn published(members: &[MemberHealth], has_quorum: bool) -> Vec<Problem> {
    let mut problems = Vec::new();

    for health in members.iter().filter(|health| health.contact == Contact::Reachable) {
        let reported = health.summary.as_ref().map(|summary| summary.problems.as_slice()).unwrap_or_default();
        // With a wrong clock, a probe rejects every other member's certificate.
        let has_wrong_clock = reported.iter().any(|problem| problem.name == "clock");

        for problem in reported {
            // A member speaks only for itself, except that it may have probed another member's API address.
            let is_probe = problem.name == "api" && !problem.node.is_empty();
            if !is_probe {
                problems.push(problem.clone().on(&health.member.name));
            } else if !has_wrong_clock {
                problems.push(problem.clone());
            }
        }

        if health.is_voter() {
            problems.extend(health.cluster_problems.iter().cloned());
        }
    }

    let by_name: BTreeMap<&str, &MemberHealth> =
        members.iter().map(|health| (health.member.name.as_str(), health)).collect();
    problems.retain(|problem| match by_name.get(problem.node.as_str()) {
        // Without a quorum, the API fails on every node.
        Some(health) if problem.name == "api" => has_quorum && health.is_running(),
        Some(_) => true,
        None => problem.node == CLUSTER && problem.name != "api",
    });

    problems.into_iter().map(summary::sanitized).collect()
}

/// Returns a failure if half or more of the voters are unreachable.
fn lost_quorum(members: &[MemberHealth]) -> Option<Problem> {
    let voters: Vec<_> = members.iter().filter(|health| health.is_voter()).collect();
    let lost = unreachable_names(&voters);
    if lost.is_empty() || lost.len() * 2 < voters.len() {
        return None;
    }

    let message = format!("this node reaches no quorum, so its API fails; unreachable voters: {}", name_some(&lost));

    // Outdated voters may have a quorum among themselves, so a recovery would split the cluster.
    let fix = if voters.iter().any(|health| health.is_outdated) {
        format!("upgrade the outdated voters to {PREVIOUS_RELEASE}, and start any voter that is down")
    } else {
        NO_QUORUM_FIX.to_owned()
    };
    Some(Problem::fail("quorum", message, fix).on(CLUSTER))
}

fn unreachable(health: &MemberHealth, has_quorum: bool) -> Option<Problem> {
    if health.contact != Contact::Unreachable {
        return None;
    }

    let name = &health.member.name;
    if health.is_outdated {
        return Some(Problem::fail("release", outdated::cause(name), outdated::suggested_fix(name)).on(name));
    }

    let port = health.member.addresses.first().map(|address| format!(" {}", address.port())).unwrap_or_default();
    let check = if health.is_voter() { "voters" } else { "members" };
    if health.lacks_control {
        let message = format!("{name} is unreachable, but its pods still get traffic");
        let fix = format!(
            "start mesh on {name} if it is stopped, or open its UDP port{port} (a hung process is replaced within 90 s)"
        );
        return Some(Problem::warn(check, message, fix).on(name));
    }

    let mut fix = format!("start {name} with `mesh up`, or repair the network to its UDP port{port}");
    if has_quorum {
        fix += &format!("; if it is permanently lost, run `mesh remove {name}`");
    }
    Some(Problem::warn(check, format!("{name} is unreachable"), fix).on(name))
}

/// Warns that the list lacks the problems of some members.
fn incomplete(members: &[MemberHealth]) -> Option<Problem> {
    if members.len() <= gossip::MEMBERS_MAX {
        return None;
    }

    let message =
        format!("this list is incomplete: it lacks the problems of the workers beyond {} members", gossip::MEMBERS_MAX);
    Some(Problem::warn("health", message, "watch the Nodes' conditions with `kubectl get nodes`").on(CLUSTER))
}

/// Returns a failure if closed members need a relay and none is reachable. A cluster at one site needs none.
fn lost_relays(members: &[MemberHealth]) -> Option<Problem> {
    let closed = members.iter().find(|health| health.member.is_closed())?;
    let spans_sites = members.iter().any(|health| health.member.site() != closed.member.site());

    let relays: Vec<_> = members.iter().filter(|health| health.member.is_relay()).collect();
    let lost = unreachable_names(&relays);
    if !spans_sites || lost.len() < relays.len() {
        return None;
    }

    let fix = match lost.first() {
        Some(relay) => format!("start mesh on {relay}, and open its UDP and TCP ports 7443 and 7444"),
        None => "add a member with a public address, or set relay.enabled to true on one".to_owned(),
    };
    Some(Problem::fail("relays", "members are behind a NAT or firewall, and no relay is reachable", fix).on(CLUSTER))
}

fn unreachable_names<'a>(members: &[&'a MemberHealth]) -> Vec<&'a str> {
    let lost = members.iter().filter(|health| health.contact == Contact::Unreachable);
    let mut names: Vec<_> = lost.map(|health| health.member.name.as_str()).collect();
    names.sort_unstable();
    names
}
