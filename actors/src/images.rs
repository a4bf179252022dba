//! Distributes image blobs between members (ADR 105). `layers` shares the layers of public images within a site.
//! `push` accepts images through the API, `replication` keeps their blobs on every voter, and `pull` fetches them.

mod blobs;
pub(crate) mod layers;
pub(crate) mod peers;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod records;
pub(crate) mod replication;
mod tracker;
mod transfer;

use container_runtime::ContainerRuntime;
use net_cluster::calls::{
    CLAIM_LAYER, COPY_BLOBS, FIND_LAYER, MISSING_BLOBS, PUSHED_COMPLETE, READ_LAYER, READ_PUSHED, RESOLVE_PUSHED,
};
use net_cluster::{Channel, Endpoint, Method, NodeId};
use supervisor::Error;

use crate::handles::{LocalNode, Members, Store};

/// The methods that [`serve`] handles.
pub(crate) const METHODS: [Method; 8] =
    [CLAIM_LAYER, FIND_LAYER, READ_LAYER, RESOLVE_PUSHED, READ_PUSHED, PUSHED_COMPLETE, MISSING_BLOBS, COPY_BLOBS];

/// The handles for storing, replicating and pulling pushed images.
#[derive(Clone, Debug)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
}

/// Handles a member's call.
pub(crate) async fn serve(
    handles: &Handles,
    runtime: Option<&dyn ContainerRuntime>,
    caller: NodeId,
    method: Method,
    channel: Channel,
) -> Result<(), Error> {
    match method {
        CLAIM_LAYER => tracker::TRACKER.serve(caller, channel).await,
        FIND_LAYER | READ_LAYER => layers::serve(runtime, method, channel).await,
        RESOLVE_PUSHED => pull::serve(handles, channel).await,
        _ => replication::serve(handles, method, channel).await,
    }
}
