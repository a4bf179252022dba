//! The server side of the admin socket. File permissions control access: the socket has mode 0600, in a directory with
//! mode 0700.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::Node;
use actors::membership::{removal, upgrade};
use actors::pki::secrets::KubeconfigUser;
use actors::store::backup::Backup;
use anyhow::{Context as _, Result, anyhow, bail};
use api_json::{Value, json};
use membership::Role;
use net_cluster::{Channel, Dial, Protocol};
use tokio::net::unix::UCred;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;
use tracing::debug;

use super::secrets::voter_secrets;
use super::{
    AdminResponse, Down, Request, audit, backup, credentials, images, paths, ping, pod_ranges, raft, status, tokens,
    volumes,
};

/// Maximum request size in bytes.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the removal notice after a leave request fails.
const REMOVAL_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for one voter to remove this node.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(40);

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
        let (left, mut leaves) = tokio::sync::mpsc::channel(1);
        let mut background = tokio::task::JoinSet::new();
        background.spawn(super::api_probe::repeat_failed(node.clone()));

        loop {
            let stream = tokio::select! {
                accepted = self.0.accept() => match accepted {
                    Ok((stream, _)) => stream,
                    Err(error) => { debug!(%error, "failed to accept an admin connection"); continue }
                },
                Some(shutdown) = leaves.recv() => return shutdown,
            };
            let (node, left) = (node.clone(), left.clone());
            tokio::spawn(async move {
                match serve_connection(&node, stream).await {
                    Ok(Some(shutdown)) => drop(left.send(shutdown).await),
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

    let mut archive = None;
    let outcome = handle_audited(node, &request, client, &mut archive).await;
    let response: AdminResponse = outcome.map_err(|error| crate::telemetry::chain(&error));

    channel.send(&serde_json::to_vec(&response)?).await?;
    if let Some(archive) = archive {
        backup::send(archive, &mut channel).await?;
    }
    channel.finish().await?;
    Ok(shutdown.filter(|_| response.is_ok()))
}

/// Handles a request, and audits it before the client receives anything.
async fn handle_audited(node: &Node, request: &Request, client: UCred, archive: &mut Option<Backup>) -> Result<Value> {
    let Some(attempt) = audit::describe(request, &Value::Null, &node.local.name) else {
        return handle(node, request.clone(), archive).await;
    };

    // The client's process may have exited by the time that the request is done.
    let user = tokio::task::spawn_blocking(move || actors::audit::local_user(client.uid(), client.pid())).await?;
    let outcome = handle(node, request.clone(), archive).await;

    let completed = outcome.as_ref().ok().and_then(|response| audit::describe(request, response, &node.local.name));
    node.auditor.record(completed.unwrap_or(attempt).by(user).with_success(outcome.is_ok())).await;
    outcome
}

/// Returns the response. Sets `archive` if a backup follows it.
async fn handle(node: &Node, request: Request, archive: &mut Option<Backup>) -> Result<Value> {
    match request {
        Request::Status { wait_seconds } => Ok(api_json::to_value(status::of(node, wait_seconds).await?)?),
        Request::CreateToken { ttl_seconds, once } => tokens::create(node, ttl_seconds, once, false).await,
        Request::CreateWorkerToken { ttl_seconds, once } => tokens::create(node, ttl_seconds, once, true).await,
        Request::ProbeApi { only_here } => Ok(json!(status::probe_api(node, only_here).await)),
        Request::ProbePaths => Ok(json!(paths::probe(node).await)),
        Request::Problems => Ok(json!(*actors::health::problems(&node.scanner).await)),
        Request::Actors => Ok(json!(super::actor_tree::of(node).await)),
        Request::ListTokens => tokens::list(node).await,
        Request::RevokeToken { id } => tokens::revoke(node, &id).await,
        Request::PodRanges => pod_ranges::list(node).await,
        Request::AddPodRange { range, node_prefix } => pod_ranges::add(node, range, node_prefix).await,
        Request::Kubeconfig { server } => credentials::kubeconfig(node, server, KubeconfigUser::administrator()).await,
        Request::KubeconfigFor { server, user, groups, ttl_seconds } => {
            credentials::kubeconfig(node, server, credentials::holder(user, groups, ttl_seconds)?).await
        }
        Request::Ui { server, ttl_seconds } => credentials::dashboard(node, server, ttl_seconds).await,
        Request::RevokeUser { user } => credentials::revoke_user(node, &user).await,
        Request::RevokeCertificate { certificate } => credentials::revoke_certificate(node, &certificate).await,
        Request::BeginRotation => credentials::begin(node).await,
        Request::Rotation => credentials::rotation_blockers(node).await,
        Request::FinishRotation { force } => credentials::finish(node, force).await,
        Request::Remove { node: member, force } => {
            // A non-voter is less trusted, so it must not be able to remove other members.
            voter_secrets(node).await?;
            let removed = removal::remove(&node.local.config, &node.store, &node.members, &member, force).await?;
            Ok(json!({ "name": removed.name, "id": removed.id.to_string() }))
        }
        Request::Leave => leave(node, false).await,
        Request::LeaveDeletingVolumes => leave(node, true).await,
        Request::Evacuate { request, options } => {
            others(node)?;
            volumes::evacuate(node, request, options).await
        }
        Request::ListVolumes => volumes::list(node).await,
        Request::AdoptData(adoption) => volumes::adopt_data(node, &adoption).await,
        Request::AdoptBackups => volumes::adopt_backups(node).await,
        Request::Volumes(selector, action) => volumes::handle(node, &selector, &action).await,
        Request::RecoveryKey => volumes::recovery_key(node).await,
        Request::BackupKey(request) => super::backup_key::handle(node, request).await,
        Request::Drain { options } => {
            others(node)?;
            Ok(api_json::to_value(node.drain(options).await?)?)
        }
        Request::DrainMember { node: member, options } => {
            Ok(api_json::to_value(upgrade::drain(&node.api, &node.endpoint, member, options).await?)?)
        }
        Request::Uncordon { node: member } => Ok(upgrade::uncordon(&node.api, &member).await?),
        Request::Members => Ok(api_json::to_value(upgrade::members(&node.api, &node.store, &node.members).await?)?),
        Request::Down => {
            let state_dir = std::path::absolute(&node.local.config.state_dir)?;
            let down = Down { name: node.local.name.clone(), pid: std::process::id(), state_dir };
            Ok(api_json::to_value(down)?)
        }
        Request::Backup => {
            let (response, backup) = backup::take(node).await?;
            *archive = Some(backup);
            Ok(response)
        }
        Request::Ping { node: member, limit_millis } => {
            Ok(api_json::to_value(ping::ping(node, &member, Duration::from_millis(limit_millis)).await?)?)
        }
        Request::Inspect { from, to, protocol } => {
            let inspected = actors::dataplane::inspect::inspect(
                &node.client(),
                &node.members,
                &node.routes,
                &node.paths,
                &from,
                &to,
                &protocol,
            )
            .await;
            Ok(api_json::to_value(inspected.map_err(|error| anyhow!("{error}"))?)?)
        }
        Request::ImportImages { path } => images::import(node, &path).await,
        Request::ListImages => images::list(node).await,
        Request::Check => Ok(api_json::to_value(crate::check::gather::gather(node).await?)?),
        Request::RemoveImage { reference } => images::remove(node, &reference).await,
        Request::MoveLeader { node: member } => {
            voter_secrets(node).await?;
            Ok(api_json::to_value(raft::move_leader(node, member.as_deref()).await?)?)
        }
        Request::Snapshot => Ok(api_json::to_value(raft::snapshot(node).await?)?),
    }
}

/// Returns the other members. Fails if this node is the only one.
fn others(node: &Node) -> Result<Vec<Arc<net_cluster::Peer>>> {
    let peers = node.members.peers.load();
    let others: Vec<_> = peers.iter().filter(|peer| peer.id != node.local.id()).cloned().collect();
    if others.is_empty() {
        bail!(
            "node {} is the only member and cannot leave: add another node first, or stop this one with `mesh down`. \
             `mesh uninstall` deletes the cluster together with its volumes, backups and recovery key",
            node.local.name
        );
    }
    Ok(others)
}

async fn leave(node: &Node, deletes_volumes: bool) -> Result<Value> {
    let others = others(node)?;
    volumes::prepare_leave(node, deletes_volumes).await?;
    node.leaving.store(true, Ordering::Relaxed);
    let mut last = anyhow!("no other voter is known");
    // A non-voter cannot commit the removal. The last voter therefore commits its own, after handing its vote to
    // another member.
    let is_last = node.store.raft.status().voters.iter().eq([&node.local.id()]);
    for voter in others.iter().filter(|peer| peer.role == Role::Voter || is_last || others.len() == 1) {
        if is_last {
            node.endpoint.trust_successor(voter.id);
        }
        // The confirmation comes either from the voter's response or from any member that now rejects this node.
        let mut dismissed = node.endpoint.removed_by();
        let gone = async {
            let outcome = tokio::select! {
                outcome = async {
                    if is_last {
                        // Returns once this node is cut off from the cluster, which by then has another voter to handle
                        // the request.
                        let _ = removal::forget(&node.store, node.local.id()).await;
                    }
                    request_leave(node, voter.id).await
                } => outcome,
                Ok(_) = dismissed.wait_for(Option::is_some) => return Ok(()),
            };
            match outcome {
                // The removal closes this node's connections, which can abort the response. The removal notice then
                // follows immediately.
                Err(_) if timeout(REMOVAL_NOTICE_TIMEOUT, dismissed.wait_for(Option::is_some)).await.is_ok() => Ok(()),
                outcome => outcome,
            }
        };
        match timeout(LEAVE_TIMEOUT, gone).await {
            Ok(Ok(())) => return Ok(json!(node.local.name)),
            Ok(Err(error)) => last = error,
            Err(_) => last = anyhow!("{} did not respond", voter.name),
        }
    }
    node.leaving.store(false, Ordering::Relaxed);
    Err(last.context("failed to leave the cluster"))
}

async fn request_leave(node: &Node, voter: net_cluster::NodeId) -> Result<()> {
    let mut channel = node.endpoint.open(voter, Protocol::Rpc, net_cluster::calls::LEAVE).await?;
    channel.send(b"").await?;
    channel.finish().await?;
    match channel.receive().await? {
        Some(_) => Ok(()),
        None => bail!(
            "{voter} recorded the request, but the set of voters cannot change now; this node will be removed as \
         soon as it can"
        ),
    }
}
