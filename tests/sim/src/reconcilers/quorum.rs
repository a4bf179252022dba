//! Simulates [`membership_core::voters::plan`] while members fail, return, join, are wiped and leave.
//!
//! Raft is modeled simply: if a majority of the voters is up, one of them leads and every step succeeds. The invariants
//! are:
//!
//! - The plan converges.
//! - The voter set never shrinks below its target size, and never becomes mostly dead.
//! - No ineligible or rolled-back member votes.
//! - After a long time without faults, no dead member is a voter while a live one could be.

use std::collections::{BTreeMap, BTreeSet};

use membership_core::voters::{MAX_VOTERS, Quorum, Step, check_removable, plan, quorum_size};
use membership_core::{KeyFingerprint, Member, NodeId, Role, VoterPreference};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{RunStats, Size};

/// Seconds after which an unreachable voter counts as dead.
const DEAD_AFTER: u64 = 30;

/// Seconds that a running learner takes to catch up.
const CATCH_UP: u64 = 3;

/// Seconds without a fault after which the plan must have converged.
const SETTLED_AFTER: u64 = DEAD_AFTER + 4 * CATCH_UP;

/// Maximum members in addition to the initial ones, dead or alive.
const JOINERS: usize = 8;

/// Maximum steps per second, far more than all members together need.
const STEPS: usize = 64;

/// Probability of a fault per second.
const FAULT_CHANCE: f64 = 0.01;

/// Maximum downtime of a member, in seconds.
const DOWN: u64 = 400;

#[derive(Debug, Default)]
struct World {
    now: u64,
    next_id: u64,
    max_members: usize,
    members: Vec<Member>,
    quorum: Quorum,
    /// When each down member comes back. `unreachable_since` is when it went down.
    down: BTreeMap<NodeId, u64>,
    unreachable_since: BTreeMap<NodeId, u64>,
    /// When each learner was added.
    added: BTreeMap<NodeId, u64>,
    last_fault: u64,
    stats: RunStats,
}

/// Runs one simulation.
///
/// # Errors
/// Describes the violated invariant and when it happened.
pub fn run(seed: u64, size: Size) -> Result<RunStats, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut world = World { max_members: size.nodes as usize + JOINERS, ..World::default() };
    (0..size.nodes).for_each(|_| world.join(&mut rng));
    world.quorum.voters = [world.members[0].id].into();
    world.stats.simulated = size.duration;

    while world.now < size.duration.as_secs() {
        world.now += 1;
        if rng.random_bool(FAULT_CHANCE) {
            world.inject_fault(&mut rng);
        }

        let acted = world.act();
        acted.map_err(|why| {
            let members: Vec<_> = world.members.iter().filter(|member| world.is_fault_target(member)).collect();
            format!("seed {seed}, second {}: {why}; {:?}, {members:?}", world.now, world.quorum)
        })?;
    }

    Ok(world.stats)
}

impl World {
    fn join(&mut self, rng: &mut StdRng) {
        self.next_id += 1;
        let voter = match rng.random_range(0..8) {
            0 if self.next_id > 1 => VoterPreference::Never,
            1 => VoterPreference::Prefer,
            _ => VoterPreference::Auto,
        };
        self.members.push(Member {
            id: NodeId(self.next_id),
            name: format!("n{}", self.next_id),
            key: KeyFingerprint([0; 32]),
            addresses: Vec::new(),
            api_addresses: Vec::new(),
            pod_addresses: Vec::new(),
            role: if self.next_id == 1 { Role::Voter } else { Role::Worker },
            voter,
            zone: format!("z{}", rng.random_range(0..3)),
            pod_ranges: Vec::new(),
            leaving: false,
            reachability: Default::default(),
            labels: BTreeMap::new(),
        });
    }

    fn is_up(&self, id: NodeId) -> bool {
        !self.down.contains_key(&id)
    }

    /// A rolled-back member does not vote.
    fn can_vote(&self, id: NodeId) -> bool {
        self.is_up(id) && !self.quorum.rolled_back.contains(&id)
    }

    /// Returns whether faults should favor this member. Among thousands, a random fault would rarely hit a voter or
    /// standby.
    fn is_fault_target(&self, member: &Member) -> bool {
        self.members.len() <= 1 + JOINERS || member.role != Role::Worker
    }

    fn inject_fault(&mut self, rng: &mut StdRng) {
        let mut indexes: Vec<usize> = (0..self.members.len()).collect();
        if rng.random() {
            indexes.retain(|index| self.is_fault_target(&self.members[*index]));
        }

        let index = indexes[rng.random_range(0..indexes.len())];
        let id = self.members[index].id;
        let downtime = rng.random_range(1..DOWN);
        match rng.random_range(0..8) {
            0 if self.members.len() < self.max_members => self.join(rng),
            1 if self.may_leave(index) => self.members[index].leaving = true,
            // A wiped machine. An operator removes its old identity as soon as the rest can do without it.
            2 if self.may_leave(index) && self.members.len() > 1 && self.quorum.leader != Some(id) => {
                self.down.insert(id, u64::MAX);
                self.members[index].leaving = true;
                self.join(rng);
            }
            3 => drop(self.down.entry(id).or_insert(self.now + 1)), // A brief outage.
            // A VM's disk is rolled back. Raft cannot tolerate two at once.
            4 if self.quorum.voters.len() > 2
                && self.quorum.rolled_back.is_empty()
                && self.quorum.voters.contains(&id) =>
            {
                self.quorum.rolled_back.insert(id);
                self.quorum.leader = self.quorum.leader.filter(|leader| *leader != id);
            }
            5 => self.lose_zone(index, self.now + downtime),
            _ => drop(self.down.entry(id).or_insert(self.now + downtime)),
        }

        self.stats.faults += 1;
        self.last_fault = self.now;
    }

    /// Takes down a member's whole zone, which is a third of the cluster.
    fn lose_zone(&mut self, index: usize, until: u64) {
        for member in self.members.iter().filter(|member| member.zone == self.members[index].zone) {
            self.down.entry(member.id).or_insert(until);
        }
    }

    fn may_leave(&self, index: usize) -> bool {
        let unreachable = self.unreachable_since.keys().copied().collect();
        let staying = self.members.iter().filter(|member| !member.leaving).count();
        staying > 1
            && self.members.iter().all(|member| !member.leaving)
            && check_removable(&self.members, &self.quorum, &unreachable, &self.members[index], MAX_VOTERS).is_ok()
    }

    fn act(&mut self) -> Result<(), String> {
        self.tick();

        let up = self.quorum.voters.iter().filter(|id| self.can_vote(**id)).count();
        if up * 2 <= self.quorum.voters.len() {
            self.last_fault = self.now; // Without a quorum nothing can be decided, which is not the planner's fault.
            return Ok(());
        }

        let stays = self.quorum.leader.filter(|id| self.is_up(*id) && self.quorum.voters.contains(id));
        let next = self.quorum.voters.iter().find(|id| self.can_vote(**id)).copied();
        self.quorum.leader = stays.or(next);

        let is_dead = |at: &u64| self.now - at >= DEAD_AFTER;
        let dead: BTreeSet<NodeId> =
            self.unreachable_since.iter().filter(|(_, at)| is_dead(at)).map(|(id, _)| *id).collect();

        for _ in 0..STEPS {
            let Some(step) = plan(&self.members, &self.quorum, &dead, MAX_VOTERS) else {
                return self.check_converged(&dead);
            };
            self.stats.decisions += 1;
            if let Step::SetVoters(voters) = &step {
                self.check_change(voters, &dead)?;
            }
            self.apply(step);
        }

        Err(format!("no convergence after {STEPS} steps"))
    }

    /// Advances one second: updates reachability, and lets learners catch up.
    fn tick(&mut self) {
        let now = self.now;
        let down_before = self.down.len();
        self.down.retain(|_, end| *end > now);
        if self.down.len() < down_before {
            self.last_fault = now;
        }

        self.unreachable_since.retain(|id, _| self.down.contains_key(id));
        for id in self.down.keys() {
            self.unreachable_since.entry(*id).or_insert(now);
        }

        let ready = |(id, at): &(&NodeId, &u64)| !self.down.contains_key(id) && now - **at >= CATCH_UP;
        self.quorum.caught_up.extend(self.added.iter().filter(ready).map(|(id, _)| *id));

        let follows = |id: &NodeId| self.quorum.voters.contains(id) || self.quorum.learners.contains(id);
        let follows: BTreeSet<NodeId> = self.quorum.caught_up.iter().filter(|id| follows(id)).copied().collect();
        self.quorum.caught_up = follows;
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::AddLearner(id) => {
                self.quorum.learners.insert(id);
                self.added.insert(id, self.now);
            }
            Step::DropLearner(id) => {
                self.quorum.learners.remove(&id);
                self.quorum.caught_up.remove(&id);
                self.added.remove(&id);
            }
            Step::SetVoters(voters) => {
                let former = std::mem::replace(&mut self.quorum.voters, voters);
                for id in &former {
                    self.added.entry(*id).or_insert(self.now);
                }
                self.quorum.learners.extend(former);
                let voters = &self.quorum.voters;
                self.quorum.learners.retain(|id| !voters.contains(id));
                // A demoted learner receives the log again.
                for id in self.quorum.rolled_back.extract_if(.., |id| !voters.contains(id)) {
                    self.quorum.caught_up.remove(&id);
                    self.added.insert(id, self.now);
                    self.last_fault = self.now;
                }
            }
            Step::SetRole(id, role) => {
                self.members.iter_mut().filter(|member| member.id == id).for_each(|member| member.role = role);
            }
            Step::Remove(id) => {
                self.members.retain(|member| member.id != id);
                self.down.remove(&id);
                self.last_fault = self.now;
            }
        }
    }

    /// Returns the desired number of voters.
    fn desired_voters(&self) -> usize {
        let staying: Vec<&Member> = self.members.iter().filter(|member| !member.leaving).collect();
        let eligible = staying.iter().filter(|member| member.voter != VoterPreference::Never).count();
        let size = quorum_size(staying.len(), MAX_VOTERS).min(eligible);
        // Round down to an odd number.
        if size == 0 { 0 } else { size - (size + 1) % 2 }
    }

    fn check_change(&self, voters: &BTreeSet<NodeId>, dead: &BTreeSet<NodeId>) -> Result<(), String> {
        let current = &self.quorum.voters;
        let living = |set: &BTreeSet<NodeId>| set.difference(dead).count();
        let is_eligible = |id: &NodeId| {
            let member = self.members.iter().find(|member| member.id == *id);
            member.is_some_and(|member| member.voter != VoterPreference::Never)
        };

        let rolled_back_voters = current.intersection(&self.quorum.rolled_back).count();
        if voters.is_empty() || voters.len() < (current.len() - rolled_back_voters).min(self.desired_voters()) {
            return Err(format!("{voters:?} are too few"));
        }

        if living(voters) * 2 <= voters.len() && living(current) * 2 > current.len() {
            return Err(format!("{voters:?} are mostly dead: {dead:?}"));
        }

        match voters.difference(current).find(|id| !is_eligible(id) || !self.quorum.caught_up.contains(id)) {
            Some(id) => Err(format!("{id} must not vote, or has no log")),
            None => Ok(()),
        }
    }

    fn check_converged(&self, dead: &BTreeSet<NodeId>) -> Result<(), String> {
        if self.now - self.last_fault < SETTLED_AFTER {
            return Ok(());
        }

        let voters = &self.quorum.voters;
        let rest: BTreeSet<NodeId> = voters.difference(&self.quorum.rolled_back).copied().collect();
        if rest.len() < voters.len() && rest.difference(dead).count() * 2 > rest.len() {
            return Err(format!("{:?} were rolled back and are still voters", self.quorum.rolled_back));
        }

        let is_eligible = |member: &&Member| !member.leaving && member.voter != VoterPreference::Never;
        let living = self.members.iter().filter(is_eligible).filter(|member| self.is_up(member.id)).count();
        // Promoting a member that never had the log would only make the quorum harder to reach.
        if living >= self.desired_voters() && voters.len() != self.desired_voters() {
            return Err(format!("{} voters instead of {}", voters.len(), self.desired_voters()));
        }

        let spare = self.members.iter().find(|member| {
            let free = !voters.contains(&member.id) && !dead.contains(&member.id) && self.is_up(member.id);
            free && !member.leaving && member.voter != VoterPreference::Never
        });
        match (voters.intersection(dead).next(), spare) {
            (Some(lost), Some(spare)) => {
                Err(format!("{lost} is a dead voter, although {} could replace it", spare.name))
            }
            _ => Ok(()),
        }
    }
}
