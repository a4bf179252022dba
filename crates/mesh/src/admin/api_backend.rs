//! Serves the admin requests that arrive through the API, after its filter chain has authorized their operation.

use std::sync::{Arc, Weak};

use actors::Node;
use admin_protocol::Request;
use apiserver::node_client::admin::{AdminBackend, AdminCall, AdminReply};
use futures::future::BoxFuture;
use net_cluster::Channel;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::debug;

use super::caller::Caller;
use super::{COMMANDS_MAX, REQUEST_BYTES_MAX, dispatch};
use admin_protocol::access::Access;

/// How much of a backup is buffered for the connection, in bytes.
const STREAM_BUFFER_BYTES: usize = 256 << 10;

/// Gives every API server that this node starts its backend.
pub(super) async fn install(node: Arc<Node>) {
    let backend = Arc::new(Backend {
        node: Arc::downgrade(&node),
        privileged_permits: Arc::new(Semaphore::new(COMMANDS_MAX)),
        other_permits: Arc::new(Semaphore::new(COMMANDS_MAX)),
    });

    let mut api = node.api.subscribe();
    // The API server may have started before this subscription.
    api.mark_changed();
    while api.changed().await.is_ok() {
        if let Some(serving) = &*api.borrow_and_update() {
            serving.server.set_admin_backend(backend.clone());
        }
    }
}

#[derive(Debug)]
struct Backend {
    /// Weak, because the node owns the API server.
    node: Weak<Node>,
    /// Separate, so that other users cannot keep an administrator from revoking their access.
    privileged_permits: Arc<Semaphore>,
    other_permits: Arc<Semaphore>,
}

impl AdminBackend for Backend {
    fn call(&self, call: AdminCall) -> BoxFuture<'_, AdminReply> {
        Box::pin(async move {
            let Some(request) = authorized_request(&call) else { return AdminReply::Invalid };
            let Some(node) = self.node.upgrade() else { return AdminReply::Failed("the node is stopping".into()) };

            let permits =
                if call.operation.needs_administrator { &self.privileged_permits } else { &self.other_permits };
            let Ok(permit) = permits.clone().try_acquire_owned() else { return AdminReply::Busy };

            // A client that disconnects must not stop a change before its audit event.
            let caller = Caller {
                user: call.user,
                credential: Some(call.credential),
                impersonated: call.impersonated,
                address: call.address,
                forwarder: None,
            };
            let task = tokio::spawn(execute(node, request, caller, permit));
            task.await.unwrap_or_else(|_| AdminReply::Failed("the command was aborted; see the node's log".into()))
        })
    }
}

/// Decodes the request if it belongs to the operation that was authorized.
fn authorized_request(call: &AdminCall) -> Option<Request> {
    if call.body.len() > REQUEST_BYTES_MAX {
        return None;
    }

    let request = serde_json::from_slice(&call.body).ok()?;
    let (operation, _) = Access::of(&request).through_api()?;
    (operation == call.operation).then_some(request)
}

async fn execute(node: Arc<Node>, request: Request, caller: Caller, permit: OwnedSemaphorePermit) -> AdminReply {
    let reply = dispatch::execute(&node, &request, &caller).await;
    if reply.archive.is_none() {
        return reply.response.map_or_else(AdminReply::Failed, |value| AdminReply::Json(value.to_string().into()));
    }

    // The body has the same frames as on the socket, so the client detects a truncated backup even behind a proxy.
    let (reader, writer) = tokio::io::duplex(STREAM_BUFFER_BYTES);
    tokio::spawn(async move {
        if let Err(error) = reply.send(&mut Channel::new(tokio::io::empty(), writer)).await {
            debug!(%error, "failed to send a backup");
        }
        // The backup counts against the limit until it has been sent.
        drop(permit);
    });
    AdminReply::Stream(reader)
}
