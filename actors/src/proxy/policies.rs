//! Keeps the kernel's network policy table in sync with the data plane state. `net::policies::Table` computes the
//! rules.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use net_pod::dataplane::{NodeFacts, ObjectKind};
use net_pod::policies::{Enforcer, Member, PodRules, Table};
use net_pod::services::{Nft, ObjectKey};
use tokio::sync::Mutex;
use tracing::warn;

use super::knowledge::{Follower, Knowledge};
use super::services::facts;
use supervisor::{Error, Next, Rules, Work};

/// Interval for checking that the table still exists. Other software may flush all rules.
const LOOK_PERIOD: Duration = Duration::from_secs(10);

/// Supervision settings for [`Policies`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "policies", deadline: Duration::from_secs(120), resync: Some((LOOK_PERIOD, vec![()])) }
}

/// The actor that enforces network policies.
pub(crate) struct Policies {
    knowledge: Arc<Knowledge>,
    enforcing: Mutex<Option<Enforcing>>,
}

struct Enforcing {
    node: NodeFacts,
    enforcer: Enforcer,
    looked: Instant,
}

impl Policies {
    pub(crate) fn new(knowledge: Arc<Knowledge>) -> Self {
        Self { knowledge, enforcing: Mutex::default() }
    }

    /// Leaves the kernel's rules unchanged until the policies are fully synced, because the old rules may be stricter
    /// than a partial set.
    async fn sync(&self) -> Result<Next, Error> {
        let Some(node) = self.knowledge.node().filter(|_| *self.knowledge.policies_synced.borrow()) else {
            return Ok(Next::Done);
        };
        let mut enforcing = self.enforcing.lock().await;
        if enforcing.as_ref().is_none_or(|known| known.node != node) {
            self.knowledge.all_changed(Follower::Policies);
            let enforcer = Enforcer::new(Table::new(facts(&node)), Nft::default());
            *enforcing = Some(Enforcing { node, enforcer, looked: Instant::now() });
        }
        let Some(Enforcing { enforcer, looked, .. }) = enforcing.as_mut() else { return Ok(Next::Done) };
        self.tell(&mut enforcer.table);
        // Use half the interval, so that every periodic resync checks even if changes triggered runs in between.
        let outcome = if looked.elapsed() >= LOOK_PERIOD / 2 {
            *looked = Instant::now();
            enforcer.look().await
        } else {
            Ok(())
        };
        let outcome = match outcome {
            Ok(()) => enforcer.sync().await.map(drop),
            refused => refused,
        };
        self.knowledge.trouble("policies", outcome.as_ref().err().map(|error| crate::errors::words(error)));
        outcome?;
        Ok(Next::Done)
    }

    /// Applies pending changes to the table.
    fn tell(&self, table: &mut Table) {
        for (object, json) in self.knowledge.take_changed(Follower::Policies) {
            let key = ObjectKey::new(&object.namespace, &object.name);
            let read = match object.kind {
                ObjectKind::PodRules if object.name.is_empty() => {
                    table.set_wanted(json.is_some());
                    Ok(())
                }
                ObjectKind::PodRules => {
                    json.map(|json| PodRules::read(&json)).transpose().map(|one| table.set_rules(key, one))
                }
                ObjectKind::PolicyMember => {
                    json.map(|json| Member::read(&json)).transpose().map(|one| table.set_member(key, one))
                }
                _ => Ok(()),
            };
            if let Err(error) = read {
                warn!(%error, pod = %object.name, namespace = %object.namespace, "failed to parse a pod's policy rules; keeping the previous ones");
            }
        }
    }

    /// Deletes the table from the kernel.
    pub(crate) async fn remove() -> Result<(), Error> {
        Ok(Enforcer::remove(&Nft::default()).await?)
    }
}

impl Work for Policies {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
