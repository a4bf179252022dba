//! Keeps the kernel's table of network policies equal to what is known. Decided by [`net::policies::Table`]; run here.
//! Main type: [`Policies`].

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

/// How often the kernel is asked whether the table is there still: others may flush all rules.
const LOOK_PERIOD: Duration = Duration::from_secs(10);

/// How the host treats [`Policies`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "policies", deadline: Duration::from_secs(120), resync: Some((LOOK_PERIOD, vec![()])) }
}

/// See the file's head.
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

    /// Until all is known, the kernel keeps what it has: it may be from before, and stricter than half of the truth.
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
        // Half, so that each round of the host's counts although changes came between.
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

    /// Gives the table what changed since the last time.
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
                warn!(%error, pod = %object.name, namespace = %object.namespace, "a pod's rules stay as they were");
            }
        }
    }

    /// Takes the table out of the kernel.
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
