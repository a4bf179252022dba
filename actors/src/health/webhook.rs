//! Reports the beginning and the end of each problem to the URL in the Secret `kube-system/mesh-alerts`.
//!
//! Voters and standbys read the Secret from their own copy of the state, so they need no quorum. One of them sends,
//! and all of them share a ledger of what was sent, so that any other can take over.

mod delivery;
mod ledger;
mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use api::kinds::secret::{SECRET, decoded};
use apiserver::object;
use futures::future::BoxFuture;
use membership::Role;
use serde::{Deserialize, Serialize};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;

use self::delivery::DeliveryError;
use self::ledger::Ledger;
use self::plan::{Planner, Turn};
use super::list::{self, MemberHealth};
use super::{HealthList, PERIOD, summary};
use crate::handles::Store;
use crate::handles::problems::Problem;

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
    ledger: Ledger,
    is_failing: bool,
}

pub(crate) fn rules() -> Rules<()> {
    Rules { name: "health-webhook", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// The actor that calls the webhook.
pub(crate) struct Notifier {
    health: HealthList,
    store: Store,
    planner: Mutex<Planner>,
}

impl Notifier {
    pub(crate) fn new(health: HealthList, store: Store) -> Self {
        let state: SenderState = summary::published(&health, SECTION).unwrap_or_default();
        Self { health, store, planner: Mutex::new(Planner::new(state.ledger)) }
    }

    async fn notify(&self) -> Result<Next, Error> {
        let health = &self.health;
        let mut planner = self.planner.lock().await;

        let Some(url) = self.url().await? else {
            self.set_failure(None);
            summary::publish(health, SECTION, &None::<SenderState>);
            return Ok(Next::Done);
        };

        let members = MemberHealth::of_all(health);
        let problems = list::combine(&members);
        let turn = self.read_senders(&members, &mut planner.ledger);
        let events = planner.plan(&problems, &members, turn, Instant::now());

        if !events.is_empty() {
            let outcome = delivery::send(&health.node, &health.members, &url, &events, problems.len()).await;
            planner.on_attempt(&events, outcome.is_ok(), Instant::now());
            self.set_failure(outcome.err());
        } else if !planner.is_failing() {
            // A mistyped URL should be noticed before the first problem.
            let is_first = turn.is_some_and(Turn::is_first);
            self.set_failure(if is_first { delivery::parse_url(&url).err() } else { None });
        }

        let state = SenderState { ledger: planner.ledger.clone(), is_failing: planner.is_failing() };
        summary::publish(health, SECTION, &state);
        Ok(Next::Done)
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
    fn read_senders(&self, members: &[MemberHealth], ledger: &mut Ledger) -> Option<Turn> {
        let records = self.health.gossip.records().borrow().clone();

        // Voters come first, because they verify that a member is unreachable.
        let mut replicas: Vec<_> = members.iter().filter(|health| health.member.role != Role::Worker).collect();
        replicas.retain(|health| health.summary.is_some());
        replicas.sort_by_key(|health| !health.is_voter());

        let mut senders = Vec::new();
        let mut ledgers = Vec::new();
        for health in replicas {
            let id = health.member.id;
            let Some(state) = records.get(&id).and_then(|record| record.section::<SenderState>(SECTION)) else {
                continue;
            };

            if health.is_running() {
                senders.push((id, state.is_failing));
            }
            if self.health.members.liveness.unreachable_for(id).is_none_or(|time| time < LEDGER_VALIDITY) {
                ledgers.push(state.ledger);
            }
        }
        ledger.merge(&ledgers);

        let rank = senders.iter().position(|(id, _)| *id == self.health.members.local_id)?;
        let (_, is_first_failing) = senders[0];
        Some(Turn { rank, senders: senders.len(), is_first_failing })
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
