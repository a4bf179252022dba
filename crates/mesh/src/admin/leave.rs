//! The server side of `mesh leave`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::Node;
use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::{Value, json};
use membership::removal;
use membership_core::{Member, Role};
use net_cluster::rpc::CallError;
use tokio::time::timeout;

use super::volumes;

/// How long to wait for the removal notice after a leave request fails.
const REMOVAL_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for one voter to remove this node.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(40);

/// The members that a leaving node asks for its removal.
pub(super) struct Departure {
    recipients: Vec<Arc<Member>>,
    /// Whether the node is the only voter. The recipients are then its possible successors.
    is_last: bool,
}

impl Departure {
    /// Fails if the cluster could not continue without this node. Changes nothing.
    pub(super) fn plan(node: &Node) -> Result<Self> {
        let name = &node.local.name;
        let feed = node.members.feed.get().context("this node does not know the members yet; see `mesh status`")?;

        let mut others = feed.members.clone();
        others.retain(|member| member.id != node.local.id());
        ensure!(
            !others.is_empty(),
            "node {name} is the only member and cannot leave: add another node first, or stop this one with `mesh \
             down`. `mesh uninstall` deletes the cluster, and keeps only its volumes, backups and recovery key"
        );

        let is_last = node.store.raft.status().voters.iter().eq([&node.local.id()]);
        if !is_last {
            // In a cluster of two, the other member may have just taken over the vote.
            let is_pair = others.len() == 1;
            others.retain(|member| member.role == Role::Voter || is_pair);
            return Ok(Self { recipients: others, is_last });
        }

        others.retain(|member| member.voter.may_vote() && !member.leaving);
        ensure!(
            !others.is_empty(),
            "node {name} is the only voter, and no other member may vote: first join a node without a worker token or \
             `--voter never`. To end the cluster, run `mesh uninstall` on the other nodes first"
        );

        others.retain(|member| node.members.liveness.unreachable_for(member.id).is_none());
        ensure!(
            !others.is_empty(),
            "node {name} is the only voter, and reaches no member that could take over: start one of those first"
        );
        Ok(Self { recipients: others, is_last })
    }
}

/// Asks one member after another to remove this node from the cluster. Returns the node's name once the removal is
/// confirmed. Fails beforehand if data would be lost, unless `deletes_volumes` is set.
pub(super) async fn leave(node: &Node, deletes_volumes: bool) -> Result<Value> {
    let Departure { recipients, is_last } = Departure::plan(node)?;
    volumes::prepare_leave(node, deletes_volumes).await?;

    node.leaving.store(true, Ordering::Relaxed);
    let mut last_error = anyhow!("no other voter is known");
    for voter in recipients {
        // A non-voter cannot commit the removal. The last voter therefore commits its own, after handing its vote to
        // another member.
        if is_last {
            node.endpoint.trust_successor(voter.id);
        }

        // The confirmation comes either from the voter's response or from any member that now rejects this node.
        let mut dismissed = node.endpoint.removed_by();
        let removed = async {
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

        match timeout(LEAVE_TIMEOUT, removed).await {
            Ok(Ok(())) => return Ok(json!(node.local.name)),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = anyhow!("{} did not respond", voter.name),
        }
    }

    node.leaving.store(false, Ordering::Relaxed);
    Err(last_error.context("failed to leave the cluster"))
}

async fn request_leave(node: &Node, voter: net_cluster::NodeId) -> Result<()> {
    match removal::LEAVE.call(&node.endpoint, voter, &()).await {
        Err(CallError::Closed) => bail!(
            "{voter} recorded the request, but the set of voters cannot change now; this node will be removed as \
         soon as it can"
        ),
        outcome => Ok(outcome?),
    }
}
