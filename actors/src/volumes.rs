//! Backs up, moves and restores local volumes, and backs up the cluster's state (ADR 108).
//!
//! `leader` executes the plans of the `volume-plan` crate by sending tasks to nodes. `node` runs those tasks with the
//! `volume-tasks` crate. [`requests`] serves the operator's commands, and [`recovery`] reads a backup without a cluster.
//! `lease` keeps a volume that can fail over from having two writers.

mod inventory;
pub(crate) mod leader;
pub(crate) mod lease;
pub(crate) mod node;
mod placement;
pub(crate) mod records;
pub mod recovery;
pub mod requests;
mod s3;
mod snapshots;
mod span;
mod survey;
mod wire;

use net_cluster::calls::{BACKUP_STORE, EVACUATE, GRANT, RECEIVE_VOLUME, VOLUME_LEASE, VOLUME_TASK, WITNESS_LEASE};
use net_cluster::{Channel, Method, NodeId};
use supervisor::Error;

pub use self::inventory::InventoryReader;
pub(crate) use self::inventory::{controller_of, node_of};
pub use self::lease::Leases;
pub(crate) use self::node::TaskRunner;
pub use self::requests::evacuation::Evacuator;
pub use self::survey::SurveyClient;

/// The methods that [`serve`] handles.
pub(crate) const METHODS: [Method; 7] =
    [BACKUP_STORE, RECEIVE_VOLUME, EVACUATE, VOLUME_TASK, GRANT, VOLUME_LEASE, WITNESS_LEASE];

/// Handles a member's call.
pub(crate) async fn serve(
    runner: &TaskRunner,
    evacuator: &Evacuator,
    caller: NodeId,
    method: Method,
    channel: Channel,
) -> Result<(), Error> {
    match method {
        BACKUP_STORE => node::peer_store::serve(&runner.node, &runner.volumes, caller, channel).await,
        RECEIVE_VOLUME => node::transfer::serve(runner, caller, channel).await,
        EVACUATE => evacuator.serve(caller, channel).await,
        VOLUME_TASK => runner.serve_task(channel).await,
        VOLUME_LEASE => lease::server::serve_voter(&runner.store, caller, channel).await,
        WITNESS_LEASE => lease::server::serve_witness(&runner.node, channel).await,
        _ => runner.serve_grant(channel).await,
    }
}
