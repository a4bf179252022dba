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

use net_cluster::calls::{
    CLAIM_LAYER, COPY_BLOBS, FIND_LAYER, MISSING_BLOBS, PUSHED_COMPLETE, READ_LAYER, READ_PUSHED, RESOLVE_PUSHED,
};
use net_cluster::{Channel, Method, NodeId};
use supervisor::Error;

use crate::context::Context;

/// The methods that [`serve`] handles.
pub(crate) const METHODS: [Method; 8] =
    [CLAIM_LAYER, FIND_LAYER, READ_LAYER, RESOLVE_PUSHED, READ_PUSHED, PUSHED_COMPLETE, MISSING_BLOBS, COPY_BLOBS];

/// Handles a member's call.
pub(crate) async fn serve(context: &Context, caller: NodeId, method: Method, channel: Channel) -> Result<(), Error> {
    match method {
        CLAIM_LAYER => tracker::TRACKER.serve(caller, channel).await,
        FIND_LAYER | READ_LAYER => layers::serve(context, method, channel).await,
        RESOLVE_PUSHED => pull::serve(context, channel).await,
        _ => replication::serve(context, method, channel).await,
    }
}
