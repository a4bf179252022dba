//! Takes the volumes and backups off a leaving node. The node surveys its own disk, and a voter accounts for each item.

use std::sync::Arc;
use std::time::Duration;

pub use admin_protocol::volumes::EvacuationRequest as Request;
use net_cluster::rpc::{Handlers, Json};
use net_cluster::{Endpoint, NodeId, declare_calls};
use node_base::data_dir::DataDirError;
use node_base::data_dir::marker::NodeMarker;
use node_base::handles::{ClusterKey, WriteRejected};
use parking_lot::Mutex;
use pki::recovery_key;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;
use tracing::warn;
use volume::erase::Disposal;
use volume_core::evacuation::Evacuation;
use volume_core::survey::Survey;
use volume_core::{Action, Changes, describe};

use super::{change, load};
use crate::inventory::{Inventory, InventoryReader, LEAVING_TIMEOUT};
use crate::node;
use crate::records::{self, Departures};

/// The timeout for one voter.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Seconds after which a leaving node's mark is written again, well before it lapses.
const MARK_RENEWAL: u64 = LEAVING_TIMEOUT / 4;

declare_calls! {
    /// Returns the data that only the caller has, and can start moving it to other nodes.
    EVACUATE = Rpc 0x03a for Members: Json<Call> => Json<Result<Evacuation, String>>;
}

#[derive(Debug, Serialize, Deserialize)]
struct Call {
    #[serde(flatten)]
    request: Request,
    survey: Survey,
}

/// Evacuates this node and, on a voter, handles the requests of other leaving nodes.
#[derive(Clone, Debug)]
pub struct Evacuator {
    inventory: InventoryReader,
    endpoint: Endpoint,
    cluster_key: ClusterKey,
    deletable: Arc<Mutex<Deletable>>,
}

/// What this node may delete once it has left the cluster. It is read after all actors have stopped.
#[derive(Debug, Default)]
struct Deletable {
    data: Disposal,
    /// The fingerprints of the recovery keys that the cluster has too.
    keys: Vec<String>,
}

impl Evacuator {
    /// Creates the handle. Other members can use it only after [`Self::register`].
    pub fn new(inventory: InventoryReader, endpoint: Endpoint, cluster_key: ClusterKey) -> Self {
        Self { inventory, endpoint, cluster_key, deletable: Arc::default() }
    }

    /// Runs one pass for this node. Repeat it until nothing is left.
    ///
    /// # Errors
    /// Fails if the node cannot read its disk, or if it stores any data and no voter responds.
    pub async fn pass(&self, request: Request) -> Result<Evacuation, Error> {
        let mut survey = node::survey(&self.inventory.node).await?;

        loop {
            let evacuation = match self.call_voter(&Call { request, survey: survey.clone() }).await {
                Ok(evacuation) => evacuation,
                // No voter needs to respond if there is nothing to lose.
                Err(_) if survey.items.is_empty() => return Ok(Evacuation::default()),
                Err(error) => return Err(format!("cannot check this node's volumes: {error}").into()),
            };

            // If a task changed the disk in the meantime, the voter compared the survey with later records.
            let latest = node::survey(&self.inventory.node).await?;
            if latest == survey {
                self.deletable.lock().keys.clone_from(&evacuation.stored_keys);
                return Ok(evacuation);
            }
            survey = latest;
        }
    }

    /// Sets what [`Self::clear_data_dir`] may delete.
    pub fn set_disposal(&self, disposal: Disposal) {
        self.deletable.lock().data = disposal;
    }

    /// Empties the data directory of a node that has left and stopped, except for data that the operator has not given
    /// up.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn clear_data_dir(&self) -> Result<(), DataDirError> {
        NodeMarker::write_left(&self.inventory.node.config.data_dir);

        let data_dir = &self.inventory.node.data_dir;
        let deletable = self.deletable.lock();
        recovery_key::remove_files(data_dir, &deletable.keys)?;

        for path in data_dir.clear(&deletable.data, kubelet::volumes::cleanup::remove_all_pods)? {
            warn!(path = %path.display(), "kept data that has no confirmed copy in the cluster");
        }
        Ok(())
    }

    async fn call_voter(&self, call: &Call) -> Result<Evacuation, Error> {
        let members = &self.inventory.members;
        let mut voters: Vec<NodeId> = members.peers.load().voters().map(|peer| peer.id).collect();
        if voters.contains(&members.local_id) {
            return self.evacuate(members.local_id, call).await;
        }
        voters.sort_by_key(|id| members.liveness.unreachable_for(*id));

        let mut last_error = Error::from("no voter is known");
        for voter in voters {
            let calling = async { Ok(EVACUATE.call(&self.endpoint, voter, call).await??) };

            match timeout(TIMEOUT, calling).await.unwrap_or_else(|_| Err("no voter responded".into())) {
                Ok(evacuation) => return Ok(evacuation),
                Err(error) => last_error = error,
            }
        }

        Err(last_error)
    }

    /// Serves the requests of leaving members.
    pub fn register(self, handlers: &Handlers) {
        handlers.unary(EVACUATE, self, |evacuator, caller, call| async move {
            Ok(evacuator.evacuate(caller, &call).await.map_err(|error| error.to_string()))
        });
    }

    /// On a voter, returns what is left on the member `id`, and starts the moves and handovers that it requests.
    async fn evacuate(&self, id: NodeId, call: &Call) -> Result<Evacuation, Error> {
        let reader = &self.inventory;
        let node =
            reader.members.peers.load().get(id).map(|peer| peer.name.clone()).ok_or("the caller is not a member")?;
        let Request { move_since, hands_over, force } = call.request;

        let inventory = load(reader).await?;
        let mut evacuation = inventory.cluster.evacuation(&node, &call.survey);
        evacuation.stored_keys = recovery_key::stored_fingerprints(&self.cluster_key, &inventory.view);
        if !evacuation.errors.is_empty() || evacuation.remaining().is_empty() {
            return Ok(evacuation);
        }

        if let Some(since) = move_since {
            for name in &evacuation.to_move {
                let plan = |inventory: &Inventory<'_>| {
                    plan_move(inventory, name, &node, since, force).map_err(|why| CannotMove(why.to_string()).into())
                };

                // The command offers to delete a volume that cannot move, so a failure of the store is not listed.
                match change(reader, &plan).await {
                    Ok(_) => {}
                    Err(why) if why.is::<CannotMove>() => {
                        evacuation.errors.push(format!("{}: {why}", describe(name, &inventory.cluster.records[name])));
                    }
                    Err(error) => return Err(error),
                }
            }
        }

        if evacuation.errors.is_empty() && (hands_over || move_since.is_some()) {
            mark_leaving(&inventory, id).await?;
        }
        Ok(evacuation)
    }
}

/// The reason why a volume has to stay on its node.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CannotMove(String);

/// Plans the move of a volume off `node`, unless it has left or is busy. Fails if an operation on it has failed since
/// the revision `since`.
fn plan_move(inventory: &Inventory<'_>, name: &str, node: &str, since: u64, force: bool) -> Result<Changes, Error> {
    let cluster = &inventory.cluster;

    // It may have been taken along by another volume of its pod.
    let is_here = cluster.volumes.get(name).is_some_and(|volume| volume.node == node);
    if !is_here || cluster.records[name].operation.is_some() {
        return Ok(Changes::default());
    }

    if let Some(failure) =
        cluster.records[name].outcome.as_ref().filter(|last| !last.is_success && last.number >= since)
    {
        return Err(failure.message.clone().into());
    }
    Ok(cluster.request(name, &Action::Move { to: None, force }, inventory)?)
}

/// Makes the leader hand over a node's repositories and send it no more backups. The mark lapses unless it is renewed.
async fn mark_leaving(inventory: &Inventory<'_>, id: NodeId) -> Result<(), Error> {
    let now = inventory.cluster.now;
    let mut departures: Departures = records::read(&inventory.view, records::LEAVING)?;
    if departures.get(&id.0).is_some_and(|at| at.abs_diff(now) < MARK_RENEWAL) {
        return Ok(());
    }

    departures.retain(|_, at| at.abs_diff(now) < LEAVING_TIMEOUT);
    departures.insert(id.0, now);
    match inventory.writer().set(records::LEAVING, &departures).await {
        // The next pass repeats it.
        Err(error) if error.is::<WriteRejected>() => Ok(()),
        result => result,
    }
}
