//! Forwards a cluster command from a member's socket to a voter, and serves it there (ADR 147).
//!
//! The member sends an [`Account`], and the voter responds with a [`Verdict`]. Only then does the member send the
//! request. It can therefore skip a voter that is down or busy, and never runs a command twice.

use std::sync::{Arc, Weak};
use std::time::Duration;

use actors::Node;
use admin_protocol::{AdminResponse, Request};
use anyhow::{Context, Result, anyhow, bail, ensure};
use apiserver::AuditAction;
use auth::User;
use http::StatusCode;
use membership::removal::RemoveError;
use membership_core::VoterPreference;
use membership_core::{Member, NodeId, Role, member};
use net_cluster::rpc::{CallError, End, Json, Many, Raw, Receiver, Sender, Then};
use net_cluster::{Channel, declare_calls};
use node_base::audit::LOCAL_USER_PREFIX;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::caller::Caller;
use super::dispatch::{self, Reply};
use super::{COMMANDS_MAX, REQUEST_BYTES_MAX, REQUEST_TIMEOUT, backup};
use admin_protocol::access::Access;

/// How long one voter may take to accept a command. Five voters must fit into the CLI's minute.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an encoded [`Account`], in bytes.
const ACCOUNT_BYTES_MAX: usize = 1 << 10;

declare_calls! {
    /// Runs a command on a voter, which accepts it only if the caller may become a voter itself.
    ADMIN = Rpc 0x060 for Members: MemberFrames => VoterFrames;
}

type MemberFrames = Then<Json<Account, ACCOUNT_BYTES_MAX>, RequestFrame>;
type RequestFrame = Json<Request, REQUEST_BYTES_MAX>;

type VoterFrames = Then<Json<Verdict, REQUEST_BYTES_MAX>, ReplyFrames>;
type ReplyFrames = Then<Json<AdminResponse>, ArchiveFrames>;
type ArchiveFrames = Many<Raw>;

/// The member's end of the stream after the verdict.
type CommandStream = End<RequestFrame, ReplyFrames>;

/// The local account that ran a command. It is empty if the command is not audited. **Stable wire format.**
#[derive(Serialize, Deserialize)]
struct Account {
    name: String,
    uid: String,
}

/// Whether a member may send commands. **Stable wire format.**
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Verdict {
    Accepted,
    /// Holds the message for the user.
    Denied(String),
}

/// Returns whether this node serves cluster commands itself.
pub(super) async fn is_voter(node: &Node) -> bool {
    let Ok(view) = node.store.view().await else { return false };
    member::member(&view, node.local.id()).is_some_and(|member| member.role == Role::Voter)
}

/// Sends a request to a voter, and copies its reply to `client`.
pub(super) async fn relay(node: &Node, request: &Request, user: &User, client: &mut Channel) -> Result<()> {
    let (response, mut voter) = match send(node, request, user).await {
        Ok(sent) => sent,
        Err(error) => return Reply::failure(&error).send(client).await,
    };

    client.send(&serde_json::to_vec(&response)?).await?;
    while let Some(frame) = voter.receive().await? {
        client.send(&frame).await?;
    }
    Ok(client.finish().await?)
}

/// Returns the response, and the stream on which a backup follows it.
async fn send(node: &Node, request: &Request, user: &User) -> Result<(AdminResponse, Receiver<ArchiveFrames>)> {
    let mut voters = node.members.nearest_voters(&node.endpoint);
    if let Request::Remove { node: removed, .. } = request {
        let is_removed = |id: NodeId| name_of(node, id) == *removed || id.to_string() == *removed;
        ensure!(!is_removed(node.local.id()), RemoveError::Itself(node.local.name.clone()));

        // A voter does not remove itself.
        voters.sort_by_key(|voter| is_removed(*voter));
    }

    let account = Account { name: user.name.trim_start_matches(LOCAL_USER_PREFIX).to_owned(), uid: user.uid.clone() };
    let (mut sender, receiver) = open_first(node, &voters, &account).await?;
    sender.send(request).await?;

    receiver
        .receive()
        .await
        .map_err(|_| anyhow!("the connection to the cluster broke, and the command may have taken effect"))
}

/// Returns a stream to the first voter that accepts a command.
async fn open_first(node: &Node, voters: &[NodeId], account: &Account) -> Result<CommandStream> {
    let mut failures = Vec::new();
    for &voter in voters {
        let cause = match timeout(VERDICT_TIMEOUT, open(node, voter, account)).await {
            Ok(Ok((Verdict::Accepted, stream))) => return Ok(stream),
            // A denial concerns this member, so another voter would deny the command too.
            Ok(Ok((Verdict::Denied(message), _))) => bail!(message),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".to_owned(),
        };
        failures.push(format!("{}: {cause}", name_of(node, voter)));
    }

    bail!("no voter accepted the command ({}); see `mesh status`", failures.join("; "))
}

/// Opens a stream to one voter, sends the account, and returns the voter's verdict with the stream.
async fn open(node: &Node, voter: NodeId, account: &Account) -> Result<(Verdict, CommandStream)> {
    let (sender, receiver) = ADMIN.open(&node.endpoint, voter).await?;
    let exchange = async {
        let sender = sender.send(account).await?;
        let (verdict, receiver) = receiver.receive().await?;
        Ok::<_, CallError>((verdict, (sender, receiver)))
    };

    exchange.await.context("it is restarting or busy")
}

fn name_of(node: &Node, id: NodeId) -> String {
    node.members.peers.load().get(id).map_or_else(|| id.to_string(), |peer| peer.name.clone())
}

/// Starts serving the commands that other members forward.
pub(super) fn install(node: &Arc<Node>) {
    let service = Arc::new(Service { node: Arc::downgrade(node), permits: Semaphore::new(COMMANDS_MAX) });

    node.endpoint.handlers().stream(ADMIN, service, |service, caller, sender, receiver| async move {
        // A connection that closes must not stop a change before its audit event.
        let task = tokio::spawn(async move { service.serve(caller, sender, receiver).await });
        Ok(task.await??)
    });
}

struct Service {
    /// Weak, because the node owns the service.
    node: Weak<Node>,
    permits: Semaphore,
}

impl Service {
    /// Serves one command that the member `id` forwards, following the exchange in the module comment.
    async fn serve(&self, id: NodeId, sender: Sender<VoterFrames>, receiver: Receiver<MemberFrames>) -> Result<()> {
        let node = self.node.upgrade().context("the node is stopping")?;
        let (account, mut receiver) = timeout(REQUEST_TIMEOUT, receiver.receive()).await??;
        ensure!(is_voter(&node).await, "this node is not a voter");

        let view = node.store.newest_view().await.map_err(|error| anyhow!(error))?;
        let member = member::member(&view, id).context("the caller is not a member")?;
        if let Some(reason) = denial(&member) {
            return deny(&node, &member.name, reason, sender).await;
        }

        // The permit is taken before the verdict, so that the member can still turn to another voter.
        let _permit = self.permits.try_acquire()?;
        let sender = sender.send(&Verdict::Accepted).await?;

        // The prefix is added here, so that a member cannot pass for an API user in the audit log.
        let user = User { name: format!("{LOCAL_USER_PREFIX}{}", account.name), uid: account.uid, ..User::default() };
        let caller = Caller { user, forwarder: Some(member), ..Caller::default() };

        let reply = match timeout(REQUEST_TIMEOUT, receiver.receive()).await? {
            Ok(request) if Access::of(&request).needs_voter() => dispatch::execute(&node, &request, &caller).await,
            _ => Reply::failure(&anyhow!("node {} does not know this command: upgrade it", node.local.name)),
        };

        let mut sender = sender.send(&reply.response).await?;
        if let Some(archive) = reply.archive {
            backup::send(archive, &mut sender).await?;
        }
        Ok(sender.finish().await?)
    }
}

/// Returns why a member may not send commands. Every other member can receive the cluster's keys at any time.
fn denial(member: &Member) -> Option<&'static str> {
    match member.voter {
        VoterPreference::Barred => Some("joined with a worker token"),
        VoterPreference::Never => Some("runs with `--voter never`"),
        VoterPreference::Auto | VoterPreference::Prefer => member.leaving.then_some("is leaving"),
    }
}

async fn deny(node: &Node, name: &str, reason: &str, sender: Sender<VoterFrames>) -> Result<()> {
    let action = AuditAction::new("forward", "commands", "").by(User::node(name));
    node.auditor.record(action.with_status(StatusCode::FORBIDDEN)).await;

    let message = format!("node {name} {reason}, so it cannot administer the cluster: pass --kubeconfig FILE");
    let mut sender = sender.send(&Verdict::Denied(message)).await?;
    Ok(sender.finish().await?)
}
