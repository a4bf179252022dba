//! Fetches the content that did not fit into a member's gossip section. The webhook must know every problem.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, ok};
use membership_core::NodeId;
use net_cluster::rpc::{Bincode, Call, Encoding, Handlers, Nothing};
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::problems::{LedgerEntries, Problem, Problems};
use tokio::time::timeout;

use super::list::MemberHealth;
use super::summary::OMITTED;
use super::{HealthList, PROBE_TIMEOUT};

/// Maximum number of a member's own problems that are accepted. It exceeds the pods and volumes that a node can have.
const OWN_PROBLEMS_MAX: usize = 2000;

/// How long after its start a voter may not yet list the route problems that must last for a minute.
const WARM_UP: Duration = Duration::from_secs(100);

declare_calls! {
    /// Returns all problems that the callee has found on its own node.
    OWN_PROBLEMS = Rpc 0x073 for Members: Nothing => Bincode<Vec<Problem>>;

    /// Returns all problems that a voter has found in the replicated state, or `None` before its first scan.
    CLUSTER_PROBLEMS = Rpc 0x074 for Members: Nothing => Bincode<Option<Vec<Problem>>>;

    /// Returns the callee's complete ledger of what the webhook has received.
    WEBHOOK_LEDGER = Rpc 0x075 for Members: Nothing => Bincode<LedgerEntries>;
}

/// Serves the complete lists of problems, and the webhook's ledger.
pub fn register(problems: Arc<Problems>, handlers: &Handlers) {
    handlers.unary(OWN_PROBLEMS, problems.clone(), |problems, _, ()| ok(problems.own()));
    handlers.unary(CLUSTER_PROBLEMS, problems.clone(), |problems, _, ()| ok(problems.in_state.lock().clone()));
    handlers.unary(WEBHOOK_LEDGER, problems, |problems, _, ()| ok(problems.webhook_ledger.lock().clone()));
}

/// Fetches complete sections.
pub(crate) struct Fetcher<'a> {
    pub(super) health: &'a HealthList,
    pub(super) endpoint: &'a Endpoint,
    /// Whether to call other members. If not, only this node's sections are available.
    pub(super) may_call: bool,
}

impl Fetcher<'_> {
    /// Returns `None` if the member is starting or does not respond.
    async fn fetch<R: Encoding>(&self, member: NodeId, call: Call<Nothing, R>) -> Option<R::Message> {
        if !self.may_call {
            return None;
        }

        timeout(PROBE_TIMEOUT, call.call(self.endpoint, member, &())).await.ok()?.ok()
    }

    async fn own_problems(&self, member: NodeId) -> Option<Vec<Problem>> {
        if member == self.health.members.local_id {
            return Some(self.health.problems.own());
        }
        self.fetch(member, OWN_PROBLEMS).await
    }

    async fn cluster_problems(&self, voter: NodeId) -> Option<Vec<Problem>> {
        if voter == self.health.members.local_id {
            return self.health.problems.in_state.lock().clone();
        }
        self.fetch(voter, CLUSTER_PROBLEMS).await?
    }

    pub(super) async fn ledger(&self, sender: NodeId) -> Option<LedgerEntries> {
        if sender == self.health.members.local_id {
            return Some(self.health.problems.webhook_ledger.lock().clone());
        }
        self.fetch(sender, WEBHOOK_LEDGER).await
    }

    /// Replaces the lists that were cut short. A list that cannot be fetched keeps its [`OMITTED`] entry.
    pub(super) async fn complete(&self, members: &mut [MemberHealth]) {
        let running = members.iter_mut().filter(|health| health.is_running());
        let fetches: Vec<_> = running.map(|health| self.complete_own(health)).collect();
        join_all(fetches).await;

        self.complete_cluster(members).await;
    }

    async fn complete_own(&self, health: &mut MemberHealth) {
        if let Some(summary) = &mut health.summary
            && is_cut_short(&summary.problems)
            // Boxed, so that the members without an overflow allocate little.
            && let Some(problems) = Box::pin(self.own_problems(health.member.id)).await
        {
            summary.problems = problems;
            summary.problems.truncate(OWN_PROBLEMS_MAX);
        }
    }

    /// Completes the problems in the replicated state. All voters find the same ones, so the list of one is enough,
    /// preferably this node's.
    async fn complete_cluster(&self, members: &mut [MemberHealth]) {
        let voters = members.iter_mut().filter(|health| health.is_voter() && health.is_running());
        let overflowing = voters.filter(|health| is_cut_short(&health.cluster_problems));
        let source = overflowing.max_by_key(|health| health.member.id == self.health.members.local_id);

        let Some(source) = source else { return };
        let Some(problems) = self.cluster_problems(source.member.id).await else { return };
        source.cluster_problems.extend(problems);

        // Without the `OMITTED` entries, a missing problem counts as ended. Soon after a start, it may only not be
        // listed yet.
        if self.health.node.started_at.elapsed() >= WARM_UP {
            for health in members {
                health.cluster_problems.retain(|problem| problem.subject != OMITTED);
            }
        }
    }
}

fn is_cut_short(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| problem.subject == OMITTED)
}
