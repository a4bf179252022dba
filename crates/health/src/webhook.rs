//! Reports the beginning and the end of each problem to the URL in the Secret `kube-system/mesh-alerts`.
//!
//! Voters and standbys read the Secret from their own copy of the state, so they need no quorum. One of them sends,
//! and all of them share a ledger of what was sent, so that any other can take over.

mod delivery;
mod ledger;
mod plan;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use api::kinds::secret::{SECRET, decoded};
use apiserver::object;
use futures::future::BoxFuture;
use health_types::verdict::as_problems;
use membership_core::{NodeId, Role};
use net_cluster::Endpoint;
use node_base::handles::Store;
use node_base::handles::problems::Problem;
use node_base::handles::problems::WorkloadStatus;
use serde::{Deserialize, Serialize};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;

use self::delivery::DeliveryError;
use self::ledger::{Excerpt, Ledger};
use self::plan::{Planner, Turn};
use super::list::{self, MemberHealth};
use super::overflow::Fetcher;
use super::{HealthList, PERIOD, summary};

const SECRET_NAMESPACE: &str = "kube-system";
const SECRET_NAME: &str = "mesh-alerts";

/// The gossip section with a member's [`SenderState`], or `null` if it has no URL.
const SECTION: &str = "health-webhook";

/// The name of the problem of a failing webhook.
const CHECK: &str = "webhook";

/// How long the ledger of an unreachable member is still merged. It may have sent an event just before it died.
const LEDGER_VALIDITY: Duration = Duration::from_secs(60);

/// What a member with the URL publishes. **Stable wire format**: JSON, which may gain fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SenderState {
    #[serde(flatten)]
    excerpt: Excerpt,
    is_failing: bool,
}

/// Returns the supervision settings for [`Notifier`].
pub fn rules() -> Rules<()> {
    Rules { name: "health-webhook", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// The handles of [`Notifier`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub health: HealthList,
    pub store: Store,
    pub endpoint: Endpoint,
    pub applications: Arc<dyn WorkloadStatus>,
}

/// The actor that calls the webhook.
pub struct Notifier {
    health: HealthList,
    store: Store,
    endpoint: Endpoint,
    applications: Arc<dyn WorkloadStatus>,
    planner: Mutex<Planner>,
}

impl Notifier {
    /// Creates the actor. The supervisor calls this at the start and after each panic.
    pub fn new(Handles { health, store, endpoint, applications }: Handles) -> Self {
        let state: SenderState = summary::published(&health, SECTION).unwrap_or_default();
        let mut ledger = state.excerpt.ledger;
        ledger.merge(&[state.excerpt.applications]);

        Self { health, store, endpoint, applications, planner: Mutex::new(Planner::new(ledger)) }
    }

    /// Runs one round: merges the senders' ledgers, sends the events that are due if it is this node's turn, and
    /// publishes its own ledger.
    async fn notify(&self) -> Result<Next, Error> {
        let health = &self.health;
        let mut planner = self.planner.lock().await;

        let Some(url) = self.url().await? else {
            self.set_failure(None);
            summary::publish(health, SECTION, &None::<SenderState>);
            return Ok(Next::Done);
        };

        let mut members = MemberHealth::of_all(health);
        let turn = self.read_senders(&members, &mut planner.ledger).await;

        // A member that only stands by causes no traffic.
        let may_call = turn.is_some_and(Turn::is_active);
        Fetcher { health, endpoint: &self.endpoint, may_call }.complete(&mut members).await;

        let mut problems = list::combine_all(&members);
        let problem_count = problems.len();
        problems.extend(self.failing_applications(may_call).await);

        let events = planner.plan(&problems, &members, turn, Instant::now());

        if !events.is_empty() {
            let outcome = delivery::send(&health.node, &health.members, &url, &events, problem_count).await;
            planner.on_attempt(&events, outcome.is_ok(), Instant::now());
            self.set_failure(outcome.err());
        } else if !planner.is_failing() {
            // A mistyped URL should be noticed before the first problem.
            let is_first = turn.is_some_and(Turn::is_first);
            self.set_failure(if is_first { delivery::parse_url(&url).err() } else { None });
        }

        *health.problems.webhook_ledger.lock() = planner.ledger.entries();
        let state = SenderState { excerpt: planner.ledger.excerpt(), is_failing: planner.is_failing() };
        summary::publish(health, SECTION, &state);
        Ok(Next::Done)
    }

    /// Returns the problems of failing workloads, or a placeholder if they are unknown, so that none counts as ended.
    async fn failing_applications(&self, may_call: bool) -> Vec<Problem> {
        let members = &self.health.members;
        let is_voter = members.peers.load().get(members.local_id).is_some_and(|peer| peer.role == Role::Voter);
        let failing = if is_voter || may_call { self.applications.failing().await } else { None };

        match failing {
            Some(failing) => as_problems(&failing).into_iter().map(summary::sanitized).collect(),
            None => vec![plan::unknown_applications()],
        }
    }

    /// Returns the Secret's URL, or `None` if there is no Secret.
    async fn url(&self) -> Result<Option<Vec<u8>>, Error> {
        // A worker that once was a standby has an outdated copy.
        let members = &self.health.members;
        if members.peers.load().get(members.local_id).is_none_or(|peer| peer.role == Role::Worker) {
            return Ok(None);
        }

        let view = self.store.view().await?;
        let secret = view.get(&object::key(&SECRET, SECRET_NAMESPACE, SECRET_NAME));
        Ok(secret.map(|secret| decoded(&object::decode(secret), "url").unwrap_or_default()))
    }

    /// Merges the senders' ledgers, and returns this node's place among them. Returns `None` while it starts.
    async fn read_senders(&self, members: &[MemberHealth], ledger: &mut Ledger) -> Option<Turn> {
        let records = self.health.gossip.records().borrow().clone();

        // Voters come first, because they verify that a member is unreachable.
        let mut replicas: Vec<_> = members.iter().filter(|health| health.member.role != Role::Worker).collect();
        replicas.retain(|health| health.summary.is_some());
        replicas.sort_by_key(|health| !health.is_voter());

        let mut senders = Vec::new();
        let mut ledgers = Vec::new();
        let mut digests = Vec::new();
        for health in replicas {
            let id = health.member.id;
            let Some(state) = records.get(&id).and_then(|record| record.section::<SenderState>(SECTION)) else {
                continue;
            };

            if health.is_running() {
                senders.push((id, state.is_failing));
                digests.extend(state.excerpt.digest.map(|digest| (id, digest)));
            }
            if self.health.members.liveness.unreachable_for(id).is_none_or(|time| time < LEDGER_VALIDITY) {
                ledgers.extend([state.excerpt.ledger, state.excerpt.applications]);
            }
        }
        ledger.merge(&ledgers);
        self.fetch_ledgers(digests, ledger).await;

        let rank = senders.iter().position(|(id, _)| *id == self.health.members.local_id)?;
        let (_, is_first_failing) = senders[0];
        Some(Turn { rank, senders: senders.len(), is_first_failing })
    }

    /// Fetches and merges the whole ledger of each sender whose digest still differs from that of `ledger`.
    async fn fetch_ledgers(&self, digests: Vec<(NodeId, u64)>, ledger: &mut Ledger) {
        let fetcher = Fetcher { health: &self.health, endpoint: &self.endpoint, may_call: true };
        let mut own_digest = None;

        for (sender, digest) in digests {
            if digest != *own_digest.get_or_insert_with(|| ledger.digest())
                && let Some(theirs) = fetcher.ledger(sender).await
            {
                ledger.merge(&[Ledger::of_entries(theirs)]);
                own_digest = None;
            }
        }
    }

    fn set_failure(&self, error: Option<DeliveryError>) {
        let problem = error.map(|error| {
            let fix = format!(
                "check the key `url` of the Secret {SECRET_NAMESPACE}/{SECRET_NAME}, and that {} can reach the server",
                self.health.node.name
            );
            Problem::warn(CHECK, format!("problems cannot be sent to the webhook: {error}"), fix)
        });

        if let Some(problem) = &problem
            && self.health.problems.of(CHECK).is_empty()
        {
            warn!("{}", problem.message);
        }
        self.health.problems.set(CHECK, problem);
    }
}

impl Work for Notifier {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.notify())
    }
}
