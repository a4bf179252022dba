//! Chooses the voters: 1 for 1-2 members, 3 for 3-4, and 5 for more. Unreachable members count too, so failures never
//! shrink the set. The planner performs no I/O and returns one step at a time.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::VoterPreference;
use crate::id::{NodeId, Role};
use crate::member::Member;

/// Number of learners kept ready to replace a failed voter.
pub const STANDBYS: usize = 2;

/// Default maximum number of voters. Five tolerate two failures, and more only slow down every write.
pub const MAX_VOTERS: usize = 5;

/// How voters are distributed over sites.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Placement {
    /// As evenly as possible, so that the quorum survives the loss of a site if there are at least three.
    #[default]
    AcrossSites,
    /// In the largest site, so that a write does not wait for another one.
    OneSite,
}

/// Raft's view of its membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quorum {
    /// The leader.
    pub leader: Option<NodeId>,
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The nodes that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// The nodes that have nearly the whole log.
    pub caught_up: BTreeSet<NodeId>,
    /// The nodes whose disks were rolled back and may have lost votes and entries. They do not vote until they have
    /// been learners.
    pub rolled_back: BTreeSet<NodeId>,
    /// Where the voters should be.
    pub placement: Placement,
}

/// The next change to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start sending the log.
    AddLearner(NodeId),
    /// Send the cluster key to the new voters, then change the voter set in one joint-consensus step.
    SetVoters(BTreeSet<NodeId>),
    /// Stop sending the log.
    DropLearner(NodeId),
    /// Record the member's Raft role in its member record.
    SetRole(NodeId, Role),
    /// Remove a leaving member that no longer has a Raft role.
    Remove(NodeId),
}

/// Returns the number of voters for this many members.
pub fn quorum_size(members: usize, max: usize) -> usize {
    let size = match members {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    };
    size.min(max)
}

/// The reason why a member cannot be removed: the remaining cluster would have no quorum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemovalError {
    /// It is the last member.
    #[error(
        "node {0} is the last member and cannot be removed; `mesh uninstall` deletes the cluster together with its volumes"
    )]
    Last(String),
    /// Too few of the remaining voters are reachable.
    #[error(
        "without node {name}, {alive} of {total} voters would be alive, too few for a quorum: start {} \
         again, or repair the network to it. Remove it first only if its machine is permanently lost", unreachable.join(" or ")
    )]
    Quorum {
        /// The member to remove.
        name: String,
        /// Number of voters that would be reachable.
        alive: usize,
        /// Number of voters after the removal.
        total: usize,
        /// Names of the voters that would be unreachable.
        unreachable: Vec<String>,
    },
}

/// Checks that the cluster keeps a quorum without `leaver`, given the currently unreachable members.
///
/// # Errors
/// Returns the reason and a suggested fix.
pub fn check_removable(
    members: &[Member],
    quorum: &Quorum,
    unreachable: &BTreeSet<NodeId>,
    leaver: &Member,
    max: usize,
) -> Result<(), RemovalError> {
    let rest: Vec<Member> = members.iter().filter(|member| member.id != leaver.id).cloned().collect();
    if rest.is_empty() {
        return Err(RemovalError::Last(leaver.name.clone()));
    }

    let voters = desired_voters(&rest, quorum, unreachable, max);
    let lost = rest.iter().filter(|member| voters.contains(&member.id) && unreachable.contains(&member.id));
    let lost: Vec<String> = lost.map(|member| member.name.clone()).collect();

    let total = voters.len();
    let alive = total - lost.len();
    if alive * 2 > total {
        return Ok(());
    }

    Err(RemovalError::Quorum { name: leaver.name.clone(), alive, total, unreachable: lost })
}

/// Returns the next step toward the desired voter set, or `None` if there is nothing to do. `dead` are the members that
/// have been unreachable long enough to be replaced.
pub fn plan(members: &[Member], quorum: &Quorum, dead: &BTreeSet<NodeId>, max: usize) -> Option<Step> {
    // This comes first, because a rolled-back voter abstains until it has been a learner.
    if let Some(rest) = without_rolled_back(quorum, dead) {
        return Some(Step::SetVoters(rest));
    }

    let voters = desired_voters(members, quorum, dead, max);
    let learners = desired_learners(members, quorum, &voters, dead);

    let has_raft_role = |id: &NodeId| quorum.voters.contains(id) || quorum.learners.contains(id);
    if let Some(id) = voters.union(&learners).find(|id| !has_raft_role(id)) {
        return Some(Step::AddLearner(*id));
    }

    // Voters reject Raft calls from a node recorded as a worker, so a newcomer's role must be in the log before it
    // votes.
    let is_newcomer = |member: &&Member| quorum.learners.contains(&member.id) && member.role == Role::Worker;
    if let Some(member) = members.iter().find(is_newcomer) {
        return Some(Step::SetRole(member.id, Role::Standby));
    }

    // A voter that lacks the log cannot acknowledge writes, so new voters must have caught up.
    let are_caught_up = voters.difference(&quorum.voters).all(|id| quorum.caught_up.contains(id));
    if are_caught_up && has_live_majority(&voters, dead) {
        if voters != quorum.voters {
            return Some(Step::SetVoters(voters));
        }
    } else if let Some(interim) = interim_voters(members, quorum, dead, max) {
        return Some(Step::SetVoters(interim));
    }

    if let Some(id) = quorum.learners.iter().find(|id| !voters.contains(id) && !learners.contains(id)) {
        return Some(retire_learner(members, *id, dead));
    }

    set_roles(members, quorum)
}

/// Returns the next step for a learner that is no longer needed.
fn retire_learner(members: &[Member], id: NodeId, dead: &BTreeSet<NodeId>) -> Step {
    // A former voter should see its demotion while it still receives the log, so that it stops its API server
    // immediately.
    let was_voter = members.iter().any(|member| member.id == id && member.role == Role::Voter);
    if was_voter && !dead.contains(&id) {
        return Step::SetRole(id, Role::Standby);
    }

    Step::DropLearner(id)
}

/// Returns the voter that should take over from a leader that has become a standby. Raft lets such a leader continue,
/// so under [`Placement::OneSite`] every write would still pass through another site.
pub fn successor(quorum: &Quorum, dead: &BTreeSet<NodeId>) -> Option<NodeId> {
    if quorum.voters.contains(&quorum.leader?) {
        return None;
    }

    quorum.voters.difference(dead).copied().find(|id| quorum.caught_up.contains(id))
}

/// Returns whether a majority of `voters` is alive. A joint change needs both majorities (Raft, section 6), so changing
/// to a mostly dead set would block writes. A leaving member therefore keeps its vote until another can take it.
fn has_live_majority(voters: &BTreeSet<NodeId>, dead: &BTreeSet<NodeId>) -> bool {
    voters.difference(dead).count() * 2 > voters.len()
}

/// Returns the voter set without rolled-back voters, if there are any. Those did not vote, so the same number must
/// agree as before. Later steps restore the set's size.
fn without_rolled_back(quorum: &Quorum, dead: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
    let rest: BTreeSet<NodeId> = quorum.voters.difference(&quorum.rolled_back).copied().collect();
    (rest.len() < quorum.voters.len() && has_live_majority(&rest, dead)).then_some(rest)
}

/// Replaces a dead voter immediately with any caught-up member, even if a better candidate is still catching up.
/// Another failure in the meantime could lose the quorum.
fn interim_voters(
    members: &[Member],
    quorum: &Quorum,
    dead: &BTreeSet<NodeId>,
    max: usize,
) -> Option<BTreeSet<NodeId>> {
    // A leaving member keeps its vote a little longer.
    let is_suitable = |member: &&Member| {
        quorum.voters.contains(&member.id) || (is_eligible(member) && quorum.caught_up.contains(&member.id))
    };

    let holders = members.iter().filter(is_suitable).collect();

    // Keep the current size, even if it is even.
    let voters = choose_best(holders, max.min(quorum.voters.len()), quorum, dead);

    let lost = |voters: &BTreeSet<NodeId>| voters.intersection(dead).count();
    (voters.len() == quorum.voters.len() && lost(&voters) < lost(&quorum.voters)).then_some(voters)
}

/// Returns the step that makes a member's record match its role in Raft, or that removes a member that has left.
fn set_roles(members: &[Member], quorum: &Quorum) -> Option<Step> {
    if let Some(member) = members.iter().find(|member| member.role != raft_role(quorum, member.id)) {
        return Some(Step::SetRole(member.id, raft_role(quorum, member.id)));
    }

    // All records match Raft at this point, so a worker holds no vote and receives no log.
    let departed = members.iter().find(|member| member.leaving && member.role == Role::Worker);
    departed.map(|member| Step::Remove(member.id))
}

fn raft_role(quorum: &Quorum, id: NodeId) -> Role {
    if quorum.voters.contains(&id) {
        Role::Voter
    } else if quorum.learners.contains(&id) {
        Role::Standby
    } else {
        Role::Worker
    }
}

fn desired_voters(members: &[Member], quorum: &Quorum, dead: &BTreeSet<NodeId>, max: usize) -> BTreeSet<NodeId> {
    let staying = members.iter().filter(|member| !member.leaving).count();
    let eligible: Vec<&Member> = members.iter().filter(is_eligible).collect();

    // Three voters that reach each other directly are better than five that depend on a relay or a metered line.
    let well_connected = eligible.iter().filter(|member| !member.is_poorly_connected() && !member.avoids_log()).count();

    // Likewise, three voters in the home site are better than five that span sites.
    let home = home_site(&eligible, quorum);
    let at_home = eligible.iter().filter(|member| home.is_none_or(|home| home == member.site())).count();

    // Those two preferences never reduce the set below three.
    let preferred = well_connected.min(at_home).max(3);
    let size = largest_odd(quorum_size(staying, max).min(eligible.len()).min(preferred));
    choose_best(eligible, size, quorum, dead)
}

fn is_eligible(member: &&Member) -> bool {
    !member.leaving && member.voter.may_vote()
}

/// Chooses `size` members by their [`rank`].
fn choose_best(
    mut candidates: Vec<&Member>,
    size: usize,
    quorum: &Quorum,
    dead: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let mut voters_by_site = BTreeMap::<&str, usize>::new();
    let mut chosen = BTreeSet::new();
    let home = home_site(&candidates, quorum);

    // Members are chosen one at a time, because each choice changes the rank of the others in its site.
    while chosen.len() < size {
        let rank = |member: &&Member| {
            let site_voters = voters_by_site.get(member.site()).copied().unwrap_or(0);
            rank(member, quorum, dead, home.is_some_and(|home| home != member.site()), site_voters)
        };

        let Some(index) = (0..candidates.len()).min_by_key(|index| rank(&candidates[*index])) else { break };
        let member = candidates.swap_remove(index);
        *voters_by_site.entry(member.site()).or_default() += 1;
        chosen.insert(member.id);
    }
    chosen
}

/// Returns the site that holds the voters under [`Placement::OneSite`]: the one with the most preferred members, then
/// the most candidates, then the most current voters. Dead members count, so that an outage does not move the quorum.
fn home_site<'a>(candidates: &[&'a Member], quorum: &Quorum) -> Option<&'a str> {
    /// The fields are compared in this order.
    #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct SiteCounts {
        preferred: usize,
        candidates: usize,
        voters: usize,
    }

    if quorum.placement != Placement::OneSite {
        return None;
    }

    let mut sites = BTreeMap::<&str, SiteCounts>::new();
    for member in candidates {
        let counts = sites.entry(member.site()).or_default();
        counts.preferred += usize::from(member.voter == VoterPreference::Prefer);
        counts.candidates += 1;
        counts.voters += usize::from(quorum.voters.contains(&member.id));
    }

    sites.into_iter().max_by_key(|(_, counts)| *counts).map(|(site, _)| site)
}

/// An even number of voters tolerates no more failures than the odd number below it.
fn largest_odd(count: usize) -> usize {
    if count % 2 == 1 { count } else { count.saturating_sub(1) }
}

/// How suitable a member is as a voter. Lower is better, and the fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_dead: bool,
    /// A dead member cannot catch up, so a dead voter is better than any other dead member.
    is_dead_non_voter: bool,
    avoids_log: bool,
    /// Whether it is outside the home site.
    is_away: bool,
    /// Deposing the leader costs an election.
    is_not_leader: bool,
    is_not_preferred: bool,
    is_poorly_connected: bool,
    /// The number of voters that have been chosen in its site so far.
    site_voters: usize,
    /// Each change has a cost. A set that is already spread stays unchanged, because its voters come first within each
    /// site.
    is_not_voter: bool,
    is_not_caught_up: bool,
    is_not_learner: bool,
    id: NodeId,
}

fn rank(member: &Member, quorum: &Quorum, dead: &BTreeSet<NodeId>, is_away: bool, site_voters: usize) -> Rank {
    let id = member.id;
    let is_dead = dead.contains(&id);
    let is_not_voter = !quorum.voters.contains(&id);

    Rank {
        is_dead,
        is_dead_non_voter: is_dead && is_not_voter,
        avoids_log: member.avoids_log(),
        is_away,
        is_not_leader: quorum.leader != Some(id),
        is_not_preferred: member.voter != VoterPreference::Prefer,
        is_poorly_connected: member.is_poorly_connected(),
        site_voters,
        is_not_voter,
        is_not_caught_up: !quorum.caught_up.contains(&id),
        is_not_learner: !quorum.learners.contains(&id),
        id,
    }
}

/// Returns the desired learners: the future voters, and the standbys, preferring members that already have the log.
fn desired_learners(
    members: &[Member],
    quorum: &Quorum,
    voters: &BTreeSet<NodeId>,
    dead: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let mut candidates: Vec<&Member> = members
        .iter()
        .filter(|member| !member.leaving && !voters.contains(&member.id) && !dead.contains(&member.id))
        .filter(|member| member.voter.may_vote() && !member.avoids_log())
        .collect();

    candidates.sort_by_key(|member| (member.is_poorly_connected(), !quorum.learners.contains(&member.id), member.id));

    let standbys = candidates.iter().take(STANDBYS).map(|member| member.id);
    standbys.chain(voters.difference(&quorum.voters).copied()).collect()
}

#[cfg(test)]
mod tests;
