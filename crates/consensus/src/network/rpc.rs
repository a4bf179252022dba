//! Serves the requests that other voters forward to the leader.

use std::sync::Arc;

use net_cluster::NodeId;
use net_cluster::rpc::{HandlerError, Handlers};

use crate::network::calls;
use crate::network::service::register_unary;
use crate::node::Inner;
use crate::types::Proposal;
use crate::wire::{MoveRequest, ProposeResponse, ReadIndexResponse, Reply};

pub(crate) fn register(inner: &Arc<Inner>, handlers: &Handlers) {
    register_unary(handlers, calls::PROPOSE, inner, propose);
    register_unary(handlers, calls::READ_INDEX, inner, read_index);
    register_unary(handlers, calls::MOVE, inner, resign);
}

async fn propose(inner: Arc<Inner>, _: NodeId, Proposal(command): Proposal) -> Result<ProposeResponse, HandlerError> {
    let _activity = inner.activity.begin();

    // Decode the command before it enters the log, where it would make every node fail.
    if let Err(error) = store::wire::decode_command(&command) {
        return Ok(ProposeResponse::Refused(error.to_string()));
    }
    Ok(inner.propose_forwarded(command).await.into())
}

async fn read_index(inner: Arc<Inner>, _: NodeId, (): ()) -> Result<ReadIndexResponse, HandlerError> {
    let _activity = inner.activity.begin();
    Ok(inner.read_index_here().await)
}

async fn resign(inner: Arc<Inner>, _: NodeId, request: MoveRequest) -> Result<Reply<u64>, HandlerError> {
    let _activity = inner.activity.begin();
    let leader = inner.resign(request.to.map(NodeId)).await;
    Ok(leader.map(|leader| leader.0).into())
}
