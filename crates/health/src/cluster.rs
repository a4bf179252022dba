//! Finds the problems in the replicated state: routes, backups, missing objects and the store itself.
//!
//! Every voter publishes them, so that a change of the leader or the loss of a voter does not change the list.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use membership_core::{NodeId, Role};
use node_base::handles::counters::Counts;
use node_base::handles::problems::VolumeProblems;
use node_base::handles::problems::{CLUSTER, Problem};
use node_base::handles::{Reader, RouteProblem, RouteProblems, Store};
use store::View;
use supervisor::{Error, Next, Rules, Work};

use super::HealthList;
use super::list::MemberHealth;
use super::summary::{self, CLUSTER_SECTION};

const SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// The share of the storage limit at which to warn, in percent.
const STORED_WARNING_PERCENT: u64 = 80;

/// Returns the supervision settings for [`Scanner`].
pub fn rules() -> Rules<()> {
    Rules { name: "health-cluster", deadline: Duration::from_secs(120), resync: Some((SCAN_INTERVAL, vec![()])) }
}

/// The actor that scans the state.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Scanner {
    pub health: HealthList,
    pub store: Store,
    pub counts: Arc<Counts>,
    pub route_problems: Reader<RouteProblems>,
    pub volumes: Arc<dyn VolumeProblems>,
}

impl Work for Scanner {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            self.scan().await;
            Ok(Next::Done)
        })
    }
}

impl Scanner {
    /// Publishes the problems, or withdraws them if this node is not a voter.
    pub(super) async fn scan(&self) {
        let node = &self.health.node.name;
        let problems = self.try_scan().await.unwrap_or_else(|error| {
            let fix = format!("read the log of {node}, and restart mesh there");
            vec![Problem::warn("state", format!("routes and backups cannot be checked: {error}"), fix).on(node)]
        });

        *self.health.problems.in_state.lock() = Some(problems.clone());
        summary::publish(&self.health, CLUSTER_SECTION, &summary::fit(problems, CLUSTER));
    }

    /// Returns the problems in this node's copy of the state, or none if it is not a voter.
    async fn try_scan(&self) -> Result<Vec<Problem>, Error> {
        let members = &self.health.members;
        if members.peers.load().get(members.local_id).is_none_or(|peer| peer.role != Role::Voter) {
            return Ok(Vec::new());
        }

        let view = self.store.view().await?;
        let scanner = self.clone();
        tokio::task::spawn_blocking(move || scanner.find(view)).await?
    }

    fn find(&self, view: View) -> Result<Vec<Problem>, Error> {
        let mut problems = of_store(&self.store, &self.counts);
        problems.extend(super::fitness::problems::of_members(&self.health.members));
        problems.extend(of_routes(&self.route_problems.borrow()));
        problems.extend(super::objects::check(&view));
        problems.extend(self.of_backups(view)?);
        Ok(problems)
    }

    /// Returns the problems of backups. Until every member has had time to become reachable, repeats the ones that were
    /// last published.
    fn of_backups(&self, view: View) -> Result<Vec<Problem>, Error> {
        let expected = self.health.problems.expected_members.borrow().clone();
        let knows_members = self.health.members.peers.load().ids().all(|id| expected.contains(&id));
        if knows_members {
            let leader = self.store.raft.status().leader;
            let members = MemberHealth::of_all(&self.health);
            let trusts_clocks = trusts_local_clock() && trusts_leader_clock(leader, &members);
            return self.volumes.problems(view, trusts_clocks);
        }

        // A voter that has just started would take the members that hold backups for lost.
        let previous: Vec<Problem> = summary::published(&self.health, CLUSTER_SECTION).unwrap_or_default();
        Ok(previous.into_iter().filter(Problem::is_about_volume).collect())
    }
}

/// Returns whether this node's clock is steady and not in doubt. If it were ahead, every backup would look overdue.
fn trusts_local_clock() -> bool {
    let timeline = clock::timeline();
    timeline.settles_in().is_zero() && !timeline.is_in_doubt()
}

/// Returns `false` if the leader reports that its clock is wrong. The leader dates the backups. If its clock is behind,
/// new ones look overdue to the other voters.
pub(super) fn trusts_leader_clock(leader: Option<NodeId>, members: &[MemberHealth]) -> bool {
    !members.iter().any(|health| Some(health.member.id) == leader && health.has_wrong_clock())
}

fn of_store(store: &Store, counts: &Counts) -> Vec<Problem> {
    let mut problems = Vec::new();

    let (stored, limit) = store.raft.usage();
    let fix = "delete unused objects, or raise consensus.stateLimitBytes on every voter";
    match stored.saturating_mul(100).checked_div(limit) {
        Some(100..) => problems.push(Problem::fail("stored objects", "the storage limit is reached", fix)),
        Some(STORED_WARNING_PERCENT..) => {
            let message = format!("more than {STORED_WARNING_PERCENT}% of the storage limit is used");
            problems.push(Problem::warn("stored objects", message, fix));
        }
        _ => {}
    }

    if counts.differing.load(Ordering::Relaxed) > 0 {
        let fix = "run `mesh check --kubeconfig FILE`, which names the voter to repair";
        problems.push(Problem::fail("state", "the voters' copies of the state differ", fix));
    }

    problems.into_iter().map(|problem| problem.on(CLUSTER)).collect()
}

/// Returns the first problem of each object. They only warn, because a tenant's mistake must not fail `mesh check`.
pub(super) fn of_routes(routes: &RouteProblems) -> Vec<Problem> {
    let problem = |RouteProblem { object, message, .. }: &RouteProblem| {
        let (cause, fix) = message.split_once("; ").unwrap_or((message, "see `kubectl describe` for the object"));
        Problem::warn("routes", format!("{object}: {cause}"), fix).about(object).on(CLUSTER)
    };

    let by_object = routes.problems.chunk_by(|left, right| left.object == right.object);
    by_object.filter_map(<[_]>::first).map(problem).collect()
}
