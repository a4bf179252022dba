//! Serves the proposals and read index requests that other nodes forward to the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use net_cluster::{Caller, Channel, ChannelError, Method, NodeId, Serve, calls};
use tracing::debug;

use crate::network::transfer::Meter;
use crate::node::Inner;
use crate::wire::codec;
use crate::wire::{MoveRequest, ProposeResponse, Reply};

/// How long a client may stall before its request is complete.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves [`calls::PROPOSE`], [`calls::READ_INDEX`] and [`calls::MOVE`] of [`net_cluster::Protocol::Rpc`].
pub struct RpcService(pub(crate) Arc<Inner>);

impl Serve for RpcService {
    fn serve(self: Arc<Self>, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = self.handle(caller, method, channel).await {
                debug!(%error, ?caller, ?method, "call failed");
            }
        })
    }
}

impl RpcService {
    async fn propose(&self, command: Bytes) -> ProposeResponse {
        // Decode the command before it enters the log, where it would make every node fail.
        match store::wire::decode_command(&command) {
            Ok(_) => self.0.propose_forwarded(command).await.into(),
            Err(error) => ProposeResponse::Refused(error.to_string()),
        }
    }

    async fn resign(&self, request: &[u8]) -> Reply<u64> {
        let Ok(MoveRequest { to }) = codec::decode(request) else {
            return Reply::Failed("failed to decode the request".into());
        };

        match self.0.resign(to.map(NodeId)).await {
            Ok(leader) => Reply::Ok(leader.0),
            Err(error) => Reply::Failed(error.to_string()),
        }
    }

    async fn handle(&self, caller: Caller, method: Method, channel: Channel) -> Result<(), ChannelError> {
        if caller == Caller::Anonymous {
            return Ok(());
        }

        let (mut channel, meter) = Meter::attach(channel, || ());
        let Some(Ok(Some(request))) = meter.unless_stalled(STALL_TIMEOUT, channel.receive()).await else {
            return Ok(());
        };

        let _activity = self.0.activity.begin();
        let response = match method {
            calls::PROPOSE => codec::encode(&self.propose(request).await),
            calls::READ_INDEX => codec::encode(&self.0.read_index_here().await),
            calls::MOVE => codec::encode(&self.resign(&request).await),
            _ => return Ok(()),
        };

        channel.send(&response).await?;
        channel.finish().await
    }
}
