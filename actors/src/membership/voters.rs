//! Manages the voter set on the leader: 1 voter for 1-2 members, 3 for 3-4, and 5 for more. It also raises the feature
//! level to what all members support, and assigns missing pod ranges.
//!
//! [`membership_core::voters::plan`], [`membership_core::features::raise`] and [`membership_core::ranges::assign_missing_ranges`] make the
//! decisions. Each run takes only one step, so that the next is based on its result.

mod failures;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use apiserver::AuditAction;
use futures::future::BoxFuture;
use membership::presence;
use membership::quorum::quorum;
use membership_core::fitness::{Duty, Fault};
use membership_core::voters::{Quorum, Step, plan, successor};
use membership_core::{Member, NodeId, features, former, keys, member, ranges};
use net_cluster::Endpoint;
use net_cluster::rpc::CallError;
use node_base::audit::Auditor;
use node_base::handles::{ClusterKey, LocalNode, Members, Store, request_id};
use parking_lot::Mutex;
use pki::cluster_key::TAKE_KEY;
use store::{Guard, Storage, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::timeout;
use tracing::info;

use self::failures::Failures;

/// Resync interval. It bounds how late a dead voter is noticed.
const PERIOD: Duration = Duration::from_secs(1);

/// Resync interval while all members are reachable and caught up. An unreachable member triggers a run by itself, but a
/// rolled-back disk does not.
const IDLE_PERIOD: Duration = Duration::from_secs(5);

/// Resync interval while a learner is catching up.
const CATCHING_UP: Duration = Duration::from_millis(50);

/// Timeout for a new voter to store the cluster key.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Supervision settings for [`Voters`].
pub const RULES: Rules<()> = Rules { name: "voters", deadline: Duration::from_secs(30), resync: None };

/// Why a future voter did not get the cluster key.
#[derive(Debug, thiserror::Error)]
enum HandOverError {
    #[error("this leader has no cluster key")]
    NoKey,
    #[error("{0} did not accept the cluster key")]
    NotAccepted(NodeId),
}

/// The handles of [`Voters`].
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) cluster_key: ClusterKey,
    pub(crate) auditor: Auditor,
}

/// The actor that promotes, demotes and removes members.
pub struct Voters {
    handles: Handles,
    unreachable_since: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Voters {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, unreachable_since: Mutex::default() }
    }

    /// On the leader, takes one step: hands over the leadership, changes the voter set or, if neither is needed, does
    /// the housekeeping of feature levels, former members and pod ranges.
    async fn step(&self) -> Result<Next, Error> {
        let Some(term) = self.handles.store.leading() else {
            // If this node leads again, it must not count the time in between, during which it watched nobody.
            self.unreachable_since.lock().clear();
            return Ok(Next::Done);
        };

        let view = self.handles.store.view().await?;
        let members = member::members(&view);
        let status = self.handles.store.raft.status();
        let quorum = quorum(&status, self.handles.node.config.voter_placement);
        let failures = self.failures(&members);

        if let Some(successor) = failures.successor(&quorum) {
            info!(%successor, "transferring leadership, because this node is unfit to lead");
            self.handles.store.raft.transfer_leader(successor).await?;
            return Ok(Next::After(Duration::ZERO));
        }

        if status.changing || members.is_empty() {
            return Ok(Next::After(CATCHING_UP));
        }

        // A leader that is cut off takes everyone else for dead, and can commit nothing.
        if self.handles.store.raft.behind().is_some() {
            return Ok(Next::After(PERIOD));
        }

        let dead = failures.replaceable(&quorum);
        let step = plan(&members, &quorum, &dead, self.handles.node.config.max_voters);
        let Some(step) = step.filter(|step| !needs_another_leader(step, &quorum)) else {
            if let Some(successor) = successor(&quorum, &dead) {
                info!(%successor, "transferring leadership, because this node is no longer a voter");
                self.handles.store.raft.transfer_leader(successor).await?;
                return Ok(Next::After(Duration::ZERO));
            }

            self.raise_features(&view, &members, term).await?;
            self.fold_former(&view, term).await?;
            self.complete_ranges(&view, &members, term).await?;
            return Ok(Next::After(self.pause(&quorum)));
        };

        let Some(mut step) = self.confirm(step, &members, &quorum, &dead).await else {
            info!("postponing a change of the voter set, because too few of the new voters respond");
            return Ok(Next::After(PERIOD));
        };

        // The change goes through a set that has the old voters too, and a leader that stays completes it.
        if let Step::SetVoters(voters) = &step
            && self.would_strand_others(voters, &quorum).await
        {
            let staying = &(voters & &quorum.voters) & &quorum.caught_up;
            if let Some(successor) = presence::responding(&self.handles.endpoint, staying, 1).await.pop_first() {
                info!(%successor, "transferring leadership, because this node is about to lose its vote");
                self.handles.store.raft.transfer_leader(successor).await?;
                return Ok(Next::After(CATCHING_UP));
            }

            if voters.is_subset(&quorum.voters) {
                return Ok(Next::After(CATCHING_UP));
            }
            step = Step::SetVoters(voters | &quorum.voters);
        }

        info!(?step, "changing the voter set");
        let action = audit_action(&step, &members);
        self.execute(step, &view, &members, term).await?;

        if let Some(action) = action {
            self.handles.auditor.record_own(action).await;
        }
        Ok(Next::After(Duration::ZERO))
    }

    /// Returns `step`, unless it changes to voters of which no majority responds now. Then returns a change to others
    /// that do, if there is one.
    ///
    /// The plan counts a member as alive until it has been unreachable for `voterFailureTimeout`, and a change to voters
    /// that have just crashed would block all writes until they return.
    async fn confirm(&self, step: Step, members: &[Member], quorum: &Quorum, dead: &BTreeSet<NodeId>) -> Option<Step> {
        let Step::SetVoters(voters) = &step else { return Some(step) };
        let Some(unresponsive) = self.missing_for_majority(voters).await else { return Some(step) };

        let alternative = plan(members, quorum, &(dead | &unresponsive), self.handles.node.config.max_voters);
        let Some(Step::SetVoters(voters)) = alternative else { return None };
        self.missing_for_majority(&voters).await.is_none().then_some(Step::SetVoters(voters))
    }

    /// Returns whether a change to `voters` takes this leader's vote while the others cannot elect a leader without it.
    ///
    /// If the leader crashed after it has logged the end of that change, it would neither campaign, because its log says
    /// that it is no voter, nor vote for the others, whose logs are shorter (Raft thesis, section 4.2.2).
    async fn would_strand_others(&self, voters: &BTreeSet<NodeId>, quorum: &Quorum) -> bool {
        let local_id = self.handles.members.local_id;
        let mut others = quorum.voters.clone();
        if voters.contains(&local_id) || !others.remove(&local_id) {
            return false;
        }

        let majority = quorum.voters.len() / 2 + 1;
        presence::responding(&self.handles.endpoint, others, majority).await.len() < majority
    }

    /// Returns the `voters` that do not respond, or `None` if a majority does.
    async fn missing_for_majority(&self, voters: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let majority = voters.len() / 2 + 1;
        let responding = presence::responding(&self.handles.endpoint, voters.clone(), majority).await;
        (responding.len() < majority).then(|| voters - &responding)
    }

    /// Returns the delay until the next run when there is nothing to do.
    fn pause(&self, quorum: &Quorum) -> Duration {
        if !quorum.learners.is_subset(&quorum.caught_up) {
            return CATCHING_UP;
        }

        let is_healthy = quorum.voters.is_subset(&quorum.caught_up) && self.unreachable_since.lock().is_empty();
        clock::until_tick(if is_healthy { IDLE_PERIOD } else { PERIOD })
    }

    async fn raise_features(&self, view: &View, members: &[Member], term: u64) -> Result<(), Error> {
        let current = features::level(view);
        let ids = members.iter().map(|member| member.id);
        let Some(level) = features::raise(ids, &features::known(view), current) else { return Ok(()) };

        info!(from = current, to = level, "raising the feature level");
        let (guard, op) = features::activate(view, level);
        self.handles.store.write(vec![Guard::Term(term), guard], vec![op]).await
    }

    async fn fold_former(&self, view: &View, term: u64) -> Result<(), Error> {
        let Some((mut guards, ops)) = former::fold(view) else { return Ok(()) };
        guards.push(Guard::Term(term));
        self.handles.store.write(guards, ops).await
    }

    /// Assigns a pod range of the second IP family to members that joined before dual-stack was enabled.
    async fn complete_ranges(&self, view: &View, members: &[Member], term: u64) -> Result<(), Error> {
        let Some((mut guards, ops)) = ranges::assign_missing_ranges(view, members) else { return Ok(()) };
        info!("assigning pod ranges of the second IP family");
        guards.push(Guard::Term(term));
        self.handles.store.write(guards, ops).await
    }

    /// Returns the members that are unreachable, dead or unfit. A member is dead once it has been
    /// unreachable for `voterFailureTimeout` while this node was the leader.
    fn failures(&self, members: &[Member]) -> Failures {
        let dead_after = Duration::from_secs(self.handles.node.config.voter_dead_seconds);
        let live = self.handles.members.liveness.live().borrow().clone();

        let mut unreachable = self.unreachable_since.lock();
        unreachable.retain(|id, _| !live.contains(id) && members.iter().any(|member| member.id == *id));
        let missing =
            members.iter().filter(|member| !live.contains(&member.id) && member.id != self.handles.members.local_id);
        for member in missing {
            unreachable.entry(member.id).or_insert_with(Instant::now);
        }

        // A change of the voters costs more than one of the leader. Finding a hung disk has taken long enough already.
        let fitness = self.handles.members.liveness.fitness.cluster.borrow();
        let unfit = fitness.ejections.from(Duty::Raft).clone();
        let stays_unfit = |id: &&NodeId| {
            let bad_link_since = fitness.failing_since(**id, Fault::Link);
            fitness.failing_since(**id, Fault::Disk).is_some()
                || bad_link_since.is_some_and(|at| at.elapsed() >= dead_after)
        };

        Failures {
            unreachable: unreachable.keys().copied().collect(),
            dead: unreachable.iter().filter(|(_, since)| since.elapsed() >= dead_after).map(|(id, _)| *id).collect(),
            failed: unfit.iter().filter(stays_unfit).copied().collect(),
            unfit,
        }
    }

    async fn execute(&self, step: Step, view: &View, members: &[Member], term: u64) -> Result<(), Error> {
        let raft = &self.handles.store.raft;
        match step {
            Step::AddLearner(id) => Ok(raft.add_learner(id).await?),
            Step::DropLearner(id) => Ok(raft.remove(id).await?),
            Step::SetVoters(voters) => {
                let current = raft.status().voters;
                for id in voters.difference(&current) {
                    self.hand_over_key(*id).await?;
                }
                Ok(raft.change_voters(voters).await?)
            }
            Step::SetRole(id, role) => {
                let Some(member) = members.iter().find(|member| member.id == id) else { return Ok(()) };
                let key = keys::member(id);
                // The whole record is written back, so it must not undo what the member has just recorded.
                let Some(record) = view.get(&key) else { return Ok(()) };
                let guards = vec![Guard::Term(term), Guard::Unchanged(key.clone(), record.modified)];
                self.handles.store.write(guards, vec![member::put(key, &Member { role, ..member.clone() })]).await
            }
            Step::Remove(id) => {
                let Some(member) = members.iter().find(|member| member.id == id) else { return Ok(()) };
                let mut command = membership_core::remove(member, request_id());
                command.guards.push(Guard::Term(term));
                self.handles.store.propose(command).await
            }
        }
    }

    /// Sends the cluster key to a node before it becomes a voter, so that it can decrypt the cluster's secrets.
    async fn hand_over_key(&self, to: NodeId) -> Result<(), Error> {
        let key = self.handles.cluster_key.get().ok_or(HandOverError::NoKey)?;

        match timeout(HAND_OVER_TIMEOUT, TAKE_KEY.call(&self.handles.endpoint, to, &key.to_bytes())).await? {
            Err(CallError::Closed) => Err(HandOverError::NotAccepted(to).into()),
            outcome => Ok(outcome?),
        }
    }
}

/// Returns whether a step would remove the leader from the Raft group. openraft lets such a leader continue for a
/// moment, but does not support a further change of membership from it.
fn needs_another_leader(step: &Step, quorum: &Quorum) -> bool {
    matches!(step, Step::DropLearner(id) if quorum.leader == Some(*id))
}

/// Describes a step for the audit log. A role decides whether a member holds the cluster's state and its keys.
fn audit_action(step: &Step, members: &[Member]) -> Option<AuditAction> {
    let action = |verb, id: &NodeId| {
        let member = members.iter().find(|member| member.id == *id)?;
        Some(AuditAction::new(verb, "members", &member.name).with("member-id", id))
    };

    match step {
        Step::SetRole(id, role) => Some(action("update", id)?.with("role", format!("{role:?}").to_lowercase())),
        Step::Remove(id) => action("delete", id),
        // Each of these accompanies a change of role.
        Step::AddLearner(_) | Step::DropLearner(_) | Step::SetVoters(_) => None,
    }
}

impl Work for Voters {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.step())
    }
}

#[cfg(test)]
mod tests {
    use membership_core::voters::Placement;

    use super::*;

    #[test]
    fn demoted_leader_leaves_its_own_removal_to_a_successor() {
        let status = consensus::Status { leader: Some(NodeId(1)), ..consensus::Status::default() };
        let quorum = quorum(&status, Placement::default());

        assert!(needs_another_leader(&Step::DropLearner(NodeId(1)), &quorum));
        assert!(!needs_another_leader(&Step::DropLearner(NodeId(2)), &quorum));
        assert!(!needs_another_leader(&Step::SetVoters([NodeId(2)].into()), &quorum));
    }
}
