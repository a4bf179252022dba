//! `pods/exec` and `pods/attach` over WebSocket or SPDY, in all protocol versions.
//!
//! See
//! <https://github.com/kubernetes/enhancements/tree/master/keps/sig-api-machinery/4006-transition-spdy-to-websockets>.

mod channels;
mod streams;

use std::io;
use std::sync::Arc;

use http::Response;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tracing::debug;

use super::direct::UpgradedClient;
use super::session::{self, QUEUE};
use super::upgrade::{self, Transport};
use super::{ResourceRequest, container};
use crate::http::body::ReplyBody;
use crate::http::query::Query;
use crate::node_client::kubelet::{self, Command, Kubelets, PodTarget};
use crate::request::head::Head;
use crate::state::ServerState;
use crate::status::ApiError;

/// Handles an exec or attach request.
pub(super) async fn handle(
    shared: &Arc<ServerState>,
    req: ResourceRequest<'_>,
) -> Result<Response<ReplyBody>, ApiError> {
    let is_exec = req.target.sub.is_some_and(|sub| sub.name == "exec");
    let command = command(&req.head.query, is_exec)?;
    let pod = container::pod(shared, &req.target).await?;
    let destination = container::find(&pod, req.head.query.get("container"))?;
    require_node(&destination)?;

    let (transport, response) = negotiate(req.head)?;
    let permit = Arc::clone(&shared.streams.permits).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let kubelets = shared.streams.kubelets()?;
    let upgrade = req.upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;

    spawn_session(
        UpgradedClient { transport, upgrade, permit, until: Box::pin(req.lifetime.ended()) },
        kubelets,
        destination,
        is_exec,
        command,
    );
    Ok(response)
}

/// Negotiates the transport and subprotocol.
pub(super) fn negotiate(head: &Head) -> Result<(Transport, Response<ReplyBody>), ApiError> {
    upgrade::negotiate(head, channels::PROTOCOLS, streams::PROTOCOLS)
}

/// Spawns the task that runs the exec or attach session until it ends.
pub(super) fn spawn_session(
    client: UpgradedClient,
    kubelets: Arc<dyn Kubelets>,
    destination: PodTarget,
    is_exec: bool,
    command: Command,
) {
    let UpgradedClient { transport, upgrade, permit, until } = client;
    tokio::spawn(async move {
        let _permit = permit;
        let served = async {
            let io = TokioIo::new(upgrade.await.map_err(io::Error::other)?);

            let started = command.clone();
            let start = async move {
                match is_exec {
                    true => kubelets.exec(&destination, &started).await,
                    false => kubelets.attach(&destination, &started).await,
                }
            };

            let (input, from_client) = mpsc::channel(QUEUE);
            let (to_client, output) = mpsc::channel(QUEUE);
            let running = session::run(command.clone(), start, from_client, to_client);
            let client_io = async {
                match transport {
                    Transport::WebSocket(protocol) => channels::serve(io, protocol, &command, input, output).await,
                    Transport::Spdy(protocol) => streams::serve(io, protocol, &command, input, output).await,
                }
            };
            tokio::join!(running, client_io).1
        };

        tokio::select! {
            outcome = served => drop(outcome.inspect_err(|error| debug!(%error, "exec or attach stream failed"))),
            () = until => {}
        }
    });
}

/// Checks that the pod has been scheduled.
pub(super) fn require_node(destination: &kubelet::PodTarget) -> Result<(), ApiError> {
    match destination.node.is_empty() {
        true => Err(ApiError::bad_request(format!("pod {} does not have a host assigned", destination.pod))),
        false => Ok(()),
    }
}

fn command(query: &Query, is_exec: bool) -> Result<Command, ApiError> {
    let tty = query.flag("tty");
    let command = Command {
        command: query.all("command").map(str::to_owned).collect(),
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        // A terminal merges stderr into stdout.
        stderr: query.flag("stderr") && !tty,
        tty,
    };
    check(&command, is_exec)?;
    Ok(command)
}

/// Checks that at least one stream is requested, and that an exec has a command.
pub(super) fn check(command: &Command, is_exec: bool) -> Result<(), ApiError> {
    if !command.stdin && !command.stdout && !command.stderr {
        return Err(ApiError::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    if is_exec && command.command.is_empty() {
        return Err(ApiError::bad_request("you must specify at least one command for the container"));
    }
    Ok(())
}
