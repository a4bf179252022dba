//! Keeps the kernel's network policy table in sync with the data plane state. `net_pod::policies::Table` computes the
//! rules.

use std::sync::Arc;
use std::time::Duration;

use dataplane::state::{DataPlaneState, Follower};
use futures::future::BoxFuture;
use net_pod::dataplane::{DataplaneNode, ObjectKind};
use net_pod::policies::{Enforcer, Member, PodRules, Table};
use net_pod::ruleset::Part;
use net_pod::services::{Nft, ObjectKey};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::warn;

use super::services::node_network;

/// Supervision settings for [`Policies`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "policies", deadline: Duration::from_secs(120), resync: None }
}

/// The actor that enforces network policies.
pub(crate) struct Policies {
    state: Arc<DataPlaneState>,
    enforcing: Mutex<Option<Enforcing>>,
}

struct Enforcing {
    node: DataplaneNode,
    enforcer: Enforcer,
}

impl Policies {
    pub(crate) fn new(state: Arc<DataPlaneState>) -> Self {
        Self { state, enforcing: Mutex::default() }
    }

    /// Leaves the kernel's rules unchanged until the policies are fully synced, because the old rules may be stricter
    /// than a partial set.
    async fn sync(&self) -> Result<Next, Error> {
        let Some(node) = self.state.node() else { return Ok(Next::Done) };
        if !*self.state.policies_synced.borrow() {
            return Ok(Next::Done);
        }

        let mut enforcing = self.enforcing.lock().await;
        if enforcing.as_ref().is_none_or(|enforcing| enforcing.node != node) {
            // The new table is empty, so it needs every object and not only the pending changes.
            self.state.mark_all_changed(Follower::Policies);
            let enforcer = Enforcer::new(Table::new(node_network(&node)), Nft::default());
            *enforcing = Some(Enforcing { node, enforcer });
        }
        let Some(enforcing) = enforcing.as_mut() else { return Ok(Next::Done) };

        self.update_table(&mut enforcing.enforcer.table);
        if self.state.take_suspect(Part::Policies) {
            enforcing.enforcer.invalidate();
        }

        let outcome = enforcing.enforcer.sync().await;
        self.state.set_error("policies", outcome.as_ref().err().map(|error| node_base::errors::error_chain(error)));
        outcome?;

        self.state.policies_enforced.send_replace(true);
        Ok(Next::Done)
    }

    /// Applies pending changes to the table.
    fn update_table(&self, table: &mut Table) {
        for (object, json) in self.state.take_changed(Follower::Policies) {
            let key = ObjectKey::new(&object.namespace, &object.name);
            let read = match object.kind {
                // The rules without a name are the marker that policies exist.
                ObjectKind::PodRules if object.name.is_empty() => {
                    table.set_enabled(json.is_some());
                    Ok(())
                }
                ObjectKind::PodRules => {
                    json.map(|json| PodRules::read(&json)).transpose().map(|rules| table.set_rules(key, rules))
                }
                ObjectKind::PolicyMember => {
                    json.map(|json| Member::read(&json)).transpose().map(|member| table.set_member(key, member))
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
