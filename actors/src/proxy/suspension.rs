//! Suspends the pod network while the machine's LAN uses addresses that the cluster routes, so that the machine stays
//! reachable (ADR 139).
//!
//! The overlay, Services and DNS each check [`DataPlaneState::is_suspended`] and withdraw their own kernel state. This
//! module follows the LANs, and withdraws the routes that outlive those actors.

use std::sync::Arc;
use std::time::Duration;

use dataplane::state::DataPlaneState;
use futures::future::BoxFuture;
use net_pod::host_networks::is_lan;
use net_pod::suspend;
use node_base::host_networks;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::{info, warn};

/// Keeps [`DataPlaneState::lans`] current. Never returns.
pub(crate) async fn follow_lans(state: Arc<DataPlaneState>) {
    host_networks::follow(|networks| {
        state.set_error("networks", networks.as_ref().err().map(ToString::to_string));
        let Ok(mut lans) = networks else { return };
        lans.retain(is_lan);

        // A pod that starts during a suspension adds a route, which must be withdrawn too.
        let has_changed = *state.lans.borrow() != lans;
        if has_changed || state.is_suspended() {
            state.lans.send_replace(lans);
        }
    })
    .await;
}

/// Supervision settings for [`Suspension`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "suspension", deadline: Duration::from_secs(30), resync: None }
}

/// The actor that withdraws and restores the routes of conflicting ranges.
pub(crate) struct Suspension {
    state: Arc<DataPlaneState>,
    /// `None` at first, because an earlier process may have withdrawn routes.
    is_withdrawn: Mutex<Option<bool>>,
}

impl Suspension {
    pub(crate) fn new(state: Arc<DataPlaneState>) -> Self {
        Self { state, is_withdrawn: Mutex::default() }
    }

    /// Isolates the pods and withdraws the conflicting routes while there is a conflict, and restores the routes once
    /// afterwards.
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(node) = self.state.node() else { return Ok(Next::Done) };
        let ranges = self.state.conflicting_ranges();
        let mut is_withdrawn = self.is_withdrawn.lock().await;

        if !ranges.is_empty() {
            if is_withdrawn.replace(true) != Some(true) {
                warn!(?ranges, "suspending the pod network, because this machine's LAN uses addresses in these ranges");
            }

            // Isolate first so that no packet leaks, but free the LAN even if that fails.
            let isolated = suspend::isolate_pods().await;
            tokio::task::spawn_blocking(move || suspend::withdraw_routes(&ranges)).await??;
            isolated?;
        } else if *is_withdrawn != Some(false) {
            tokio::task::spawn_blocking(move || suspend::restore_routes(&node.pod_ranges)).await??;
            if is_withdrawn.replace(false).is_some() {
                info!("resuming the pod network");
            }
        }

        Ok(Next::Done)
    }
}

impl Work for Suspension {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
