//! The server side of the admin socket. File permissions control access: the socket has mode 0600, in a directory with
//! mode 0700.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use actors::Node;
use admin_protocol::Request;
use anyhow::{Context as _, Result};
use net_cluster::Channel;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
use tracing::debug;

use super::caller::Caller;
use super::{REQUEST_BYTES_MAX, REQUEST_TIMEOUT, api_backend, audit, dispatch, forward};
use admin_protocol::access::Access;

/// Why the node is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownReason {
    /// The node left the cluster.
    Left,
    /// The user ran `mesh down`.
    Down,
}

/// Serves requests from local CLI commands.
pub(crate) struct Server(UnixListener);

impl Server {
    /// Binds the socket, replacing one left by a crash. This is safe because a running node would hold the data
    /// directory's lock.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let _ = std::fs::remove_file(path);
        let listener = UnixListener::bind(path).with_context(|| path.display().to_string())?;
        std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self(listener))
    }

    /// Serves requests until one of them shuts the node down.
    pub(crate) async fn run(self, node: Arc<Node>) -> ShutdownReason {
        let (shutdown_sender, mut shutdowns) = tokio::sync::mpsc::channel(1);

        // Dropping the set on return stops these tasks.
        let mut background = tokio::task::JoinSet::new();
        background.spawn(super::api_probe::repeat_failed(node.clone()));
        background.spawn(super::root_kubeconfig::keep_renewed(node.clone()));
        background.spawn(api_backend::install(node.clone()));
        forward::install(&node);

        loop {
            let stream = tokio::select! {
                accepted = self.0.accept() => match accepted {
                    Ok((stream, _)) => stream,
                    Err(error) => { debug!(%error, "failed to accept an admin connection"); continue }
                },
                Some(shutdown) = shutdowns.recv() => return shutdown,
            };

            let node = node.clone();
            let shutdown_sender = shutdown_sender.clone();
            tokio::spawn(async move {
                match serve_connection(&node, stream).await {
                    Ok(Some(shutdown)) => drop(shutdown_sender.send(shutdown).await),
                    Ok(None) => {}
                    Err(error) => debug!(%error, "failed to serve an admin request"),
                }
            });
        }
    }
}

/// Serves one request. Returns a reason if the node must now shut down.
async fn serve_connection(node: &Node, stream: UnixStream) -> Result<Option<ShutdownReason>> {
    let client = stream.peer_cred()?;
    let (reader, writer) = stream.into_split();
    let mut channel = Channel::new(reader, writer);
    let frame = timeout(REQUEST_TIMEOUT, channel.receive_within(REQUEST_BYTES_MAX)).await??.unwrap_or_default();
    let request: Request = serde_json::from_slice(&frame)?;

    let shutdown = match request {
        Request::Leave | Request::LeaveDeletingVolumes => Some(ShutdownReason::Left),
        Request::Down => Some(ShutdownReason::Down),
        _ => None,
    };

    // The client's process may have exited by the time that the request is done. The lookup can be slow, so a request
    // that is not audited skips it.
    let mut caller = Caller::default();
    if audit::describe(&request, &api_json::Value::Null, &node.local.name).is_some() {
        caller.user =
            tokio::task::spawn_blocking(move || node_base::audit::local_user(client.uid(), client.pid())).await?;
    }

    let remote_request = request.clone().without_paths();
    if Access::of(&remote_request).needs_voter() && !forward::is_voter(node).await {
        forward::relay(node, &remote_request, &caller.user, &mut channel).await?;
        return Ok(None);
    }

    let reply = dispatch::execute(node, &request, &caller).await;
    let shutdown = shutdown.filter(|_| reply.response.is_ok());
    let sent = reply.send(&mut channel).await;

    // A node that has left must stop even if its command was interrupted meanwhile.
    if shutdown.is_none() {
        sent?;
    }
    Ok(shutdown)
}
