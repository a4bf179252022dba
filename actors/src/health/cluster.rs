//! Finds the problems in the replicated state: routes, backups and the store itself.
//!
//! Every voter publishes them, so that a change of the leader or the loss of a voter does not change the list.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use membership::Role;
use store::View;
use supervisor::{Error, Next, Rules, Work};

use super::release_0_2;
use super::summary::{self, CLUSTER_SECTION};
use crate::context::problems::{CLUSTER, Problem};
use crate::context::{Context, RouteProblem, RouteProblems};
use crate::volumes::requests::problems_by_volume;

const SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// The share of the storage limit at which to warn, in percent.
const STORED_WARNING_PERCENT: u64 = 80;

pub(crate) fn rules() -> Rules<()> {
    Rules { name: "health-cluster", deadline: Duration::from_secs(120), resync: Some((SCAN_INTERVAL, vec![()])) }
}

/// The actor that scans the state.
pub(crate) struct Scanner {
    context: Arc<Context>,
}

impl Scanner {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context }
    }
}

impl Work for Scanner {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            scan(&self.context).await;
            Ok(Next::Done)
        })
    }
}

/// Publishes the problems, or withdraws them if this node is not a voter.
pub(super) async fn scan(context: &Arc<Context>) {
    let problems = try_scan(context).await.unwrap_or_else(|error| {
        let fix = format!("read the log of {}, and restart mesh there", context.name);
        vec![Problem::warn("state", format!("routes and backups cannot be checked: {error}"), fix).on(&context.name)]
    });
    summary::publish(context, CLUSTER_SECTION, &summary::fit(problems, CLUSTER));
}

async fn try_scan(context: &Arc<Context>) -> Result<Vec<Problem>, Error> {
    if context.peers.load().get(context.id()).is_none_or(|peer| peer.role != Role::Voter) {
        return Ok(Vec::new());
    }

    let view = context.view().await?;
    let context = context.clone();
    tokio::task::spawn_blocking(move || find(&context, view)).await?
}

fn find(context: &Context, view: View) -> Result<Vec<Problem>, Error> {
    let mut problems = release_0_2::problems(context, &view);
    problems.extend(of_store(context));
    problems.extend(without_api_access(context));
    problems.extend(of_routes(&context.route_problems.borrow()));

    // A voter that has just started would take the members that hold backups for lost.
    let expected = context.problems.expected_members.borrow().clone();
    let knows_members = context.peers.load().ids().all(|id| expected.contains(&id));
    if knows_members {
        problems.extend(problems_by_volume(context, view)?);
    } else {
        let previous: Vec<Problem> = summary::published(context, CLUSTER_SECTION).unwrap_or_default();
        problems.extend(previous.into_iter().filter(|problem| problem.name == "backups"));
    }
    Ok(problems)
}

fn of_store(context: &Context) -> Vec<Problem> {
    let mut problems = Vec::new();

    let (stored, limit) = context.raft.usage();
    let fix = "delete unused objects, or raise consensus.stateLimitBytes on every voter";
    match stored.saturating_mul(100).checked_div(limit) {
        Some(100..) => problems.push(Problem::fail("stored objects", "the storage limit is reached", fix)),
        Some(STORED_WARNING_PERCENT..) => {
            let message = format!("more than {STORED_WARNING_PERCENT}% of the storage limit is used");
            problems.push(Problem::warn("stored objects", message, fix));
        }
        _ => {}
    }

    if context.counts.differing.load(Ordering::Relaxed) > 0 {
        let fix = "run `mesh check` on a voter, which names the one to repair";
        problems.push(Problem::fail("state", "the voters' copies of the state differ", fix));
    }

    problems.into_iter().map(|problem| problem.on(CLUSTER)).collect()
}

/// Returns the members whose own API requests fail while the cluster works (ADR 093).
fn without_api_access(context: &Context) -> Vec<Problem> {
    let peers = context.peers.load();
    let marked = context.liveness.api_access.marked.borrow().clone();

    let problem = |name: &str| {
        let fix = format!("run `mesh check` on {name}, and repair its network path to each voter");
        Problem::fail("api", format!("{name} cannot use the API"), fix).on(name)
    };
    marked.keys().filter_map(|id| peers.get(*id)).map(|peer| problem(&peer.name)).collect()
}

/// Returns the first problem of each object. They only warn, because a tenant's mistake must not fail `mesh check`.
pub(super) fn of_routes(routes: &RouteProblems) -> Vec<Problem> {
    let problem = |RouteProblem { object, message, .. }: &RouteProblem| {
        let (cause, fix) = message.split_once("; ").unwrap_or((message, "see `kubectl describe` for the object"));
        Problem::warn("routes", format!("{object}: {cause}"), fix).about(object).on(CLUSTER)
    };

    let by_object = routes.problems.chunk_by(|left, right| left.object == right.object);
    let mut problems: Vec<_> = by_object.filter_map(<[_]>::first).map(problem).collect();

    if routes.objects > problems.len() {
        let message = format!("{} objects have problems in total", routes.objects);
        let fix = "see `kubectl get events -A --field-selector source=ingress-controller`";
        problems.insert(0, Problem::warn("routes", message, fix).about(summary::OMITTED).on(CLUSTER));
    }
    problems
}
