//! `pods/exec` and `pods/attach` over WebSocket or SPDY, in all protocol versions.
//!
//! See
//! <https://github.com/kubernetes/enhancements/tree/master/keps/sig-api-machinery/4006-transition-spdy-to-websockets>.

mod channels;
mod streams;

use std::{io, sync::Arc};

use http::Response;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tracing::debug;

use super::{
    Asked, container,
    direct::Client,
    session::{self, QUEUE},
    upgrade::{self, Way},
};
use crate::{
    authorizer,
    http::{body::ReplyBody, query::Query},
    node_client::kubelet::{self, Command, Kubelets, Place},
    request::{head::Head, route::Verb},
    state::ServerState,
    status::ApiError,
};

/// Handles an exec or attach request.
pub(super) async fn answer(shared: &Arc<ServerState>, asked: Asked<'_>) -> Result<Response<ReplyBody>, ApiError> {
    may_connect(shared, &asked).await?;
    let runs = asked.target.sub.is_some_and(|sub| sub.name == "exec");
    let command = command(&asked.head.query, runs)?;
    let pod = container::pod(shared, &asked.target).await?;
    let place = container::find(&pod, asked.head.query.get("container"))?;
    has_node(&place)?;
    let (way, response) = agree(asked.head)?;
    let kept = Arc::clone(&shared.streams.places).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let kubelets = shared.streams.kubelets()?;
    let upgrade = asked.upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;
    carry(Client { way, upgrade, kept, until: Box::pin(asked.lease.ended()) }, kubelets, place, (runs, command));
    Ok(response)
}

/// Negotiates the transport and subprotocol.
pub(super) fn agree(head: &Head) -> Result<(Way, Response<ReplyBody>), ApiError> {
    upgrade::agree(head, channels::PROTOCOLS, streams::PROTOCOLS)
}

/// Spawns the task that runs the exec or attach session until it ends.
pub(super) fn carry(client: Client, kubelets: Arc<dyn Kubelets>, place: Place, (runs, command): (bool, Command)) {
    let Client { way, upgrade, kept, until } = client;
    tokio::spawn(async move {
        let _kept = kept;
        let served = async {
            let io = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
            let started = command.clone();
            let start = async move {
                match runs {
                    true => kubelets.exec(&place, &started).await,
                    false => kubelets.attach(&place, &started).await,
                }
            };
            let ((input, from), (to, output)) = (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
            let running = session::run(command.clone(), start, from, to);
            let spoken = async {
                match way {
                    Way::WebSocket(protocol) => channels::serve(io, protocol, &command, input, output).await,
                    Way::Spdy(protocol) => streams::serve(io, protocol, &command, input, output).await,
                }
            };
            tokio::join!(running, spoken).1
        };
        tokio::select! {
            ended = served => drop(ended.inspect_err(|error| debug!(%error, "exec or attach stream failed"))),
            () = until => {}
        }
    });
}

/// Connecting requires the `create` verb, whatever the HTTP method.
pub(super) async fn may_connect(shared: &ServerState, asked: &Asked<'_>) -> Result<(), ApiError> {
    match asked.verb != Verb::Create {
        true => authorizer::target(shared, &asked.user, Verb::Create, &asked.target, &asked.head.query).await,
        false => Ok(()),
    }
}

/// Checks that the pod has been scheduled.
pub(super) fn has_node(place: &kubelet::Place) -> Result<(), ApiError> {
    match place.node.is_empty() {
        true => Err(ApiError::bad_request(format!("pod {} does not have a host assigned", place.pod))),
        false => Ok(()),
    }
}

fn command(query: &Query, runs: bool) -> Result<Command, ApiError> {
    let tty = query.flag("tty");
    let command = Command {
        command: query.all("command").map(str::to_owned).collect(),
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        // A terminal merges stderr into stdout.
        stderr: query.flag("stderr") && !tty,
        tty,
    };
    check(&command, runs)?;
    Ok(command)
}

/// Checks that at least one stream is requested, and that an exec has a command.
pub(super) fn check(command: &Command, runs: bool) -> Result<(), ApiError> {
    if !command.stdin && !command.stdout && !command.stderr {
        return Err(ApiError::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    if runs && command.command.is_empty() {
        return Err(ApiError::bad_request("you must specify at least one command for the container"));
    }
    Ok(())
}
