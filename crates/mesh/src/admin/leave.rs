//! The server side of `mesh leave`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::Node;
use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::{Value, json};
use futures::stream::{self, StreamExt};
use membership::presence::{self, CONCURRENCY, CONFIRM_TIMEOUT, Presence};
use membership::removal;
use membership_core::{Member, NodeId, Role};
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
    pub(super) async fn plan(node: &Node) -> Result<Self> {
        let name = &node.local.name;
        let voters = node.store.raft.status().voters;
        let is_voter = voters.contains(&node.local.id());

        // A voter's feed lags its state, so it can lack a member that has just joined.
        let members = if is_voter {
            node.members.in_view(&node.store.view().await.map_err(|error| anyhow!(error))?)
        } else {
            let feed = node.members.feed.get();
            feed.context("this node does not know the members yet; see `mesh status`")?.members.clone()
        };

        let mut others = members.clone();
        others.retain(|member| member.id != node.local.id());
        ensure!(
            !others.is_empty(),
            "node {name} is the only member and cannot leave: add another node first, or stop this one with `mesh \
             down`. `mesh uninstall` deletes the cluster, and keeps only its volumes, backups and recovery key"
        );

        let is_last = is_voter && voters.len() == 1;
        if !is_last {
            let records: Vec<Member> = members.iter().map(|member| Member::clone(member)).collect();
            if is_voter && let Some(local) = records.iter().find(|member| member.id == node.local.id()) {
                node.remover().check_quorum_without(&records, local).await?;
            }

            // In a cluster of two, the other member may have just taken over the vote.
            let is_pair = others.len() == 1;
            others.retain(|member| member.role == Role::Voter || is_pair);

            // A request to a voter that is down would use up most of the command's time.
            let responding =
                presence::responding(&node.endpoint, others.iter().map(|member| member.id).collect(), 1).await;
            others.sort_by_key(|member| !responding.contains(&member.id));
            return Ok(Self { recipients: others, is_last });
        }

        others.retain(|member| member.voter.may_vote() && !member.leaving);
        ensure!(
            !others.is_empty(),
            "node {name} is the only voter, and no other member may vote: first join a node without a worker token or \
             `--voter never`. To end the cluster, run `mesh uninstall` on the other nodes first"
        );

        let successor = find_successor(node, &others).await?;
        others.retain(|member| member.id == successor || node.members.liveness.unreachable_for(member.id).is_none());
        others.sort_by_key(|member| member.id != successor);
        Ok(Self { recipients: others, is_last })
    }
}

/// Returns the first of `candidates` that responds.
async fn find_successor(node: &Node, candidates: &[Arc<Member>]) -> Result<NodeId> {
    let name = &node.local.name;
    let ids: Vec<NodeId> = candidates.iter().map(|member| member.id).collect();
    let confirm = |id| async move { (id, presence::confirm(&node.members, &node.endpoint, id, CONFIRM_TIMEOUT).await) };

    let mut are_all_down = true;
    let mut outcomes = stream::iter(ids).map(confirm).buffer_unordered(CONCURRENCY);
    while let Some((id, presence)) = outcomes.next().await {
        match presence {
            Presence::Alive => return Ok(id),
            Presence::Unknown => are_all_down = false,
            Presence::Down => {}
        }
    }

    let fix = if are_all_down { "start one of those first" } else { "check `mesh status`, and try again" };
    bail!("node {name} is the only voter, and reaches no member that could take over: {fix}")
}

/// Asks one member after another to remove this node from the cluster. Returns the node's name once the removal is
/// confirmed. Fails beforehand if data would be lost, unless `deletes_volumes` is set.
pub(super) async fn leave(node: &Node, deletes_volumes: bool) -> Result<Value> {
    volumes::prepare_leave(node, deletes_volumes).await?;
    // This comes last, because checking the volumes can take long enough for a member to fail.
    let Departure { recipients, is_last } = Departure::plan(node).await?;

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

async fn request_leave(node: &Node, voter: NodeId) -> Result<()> {
    match removal::LEAVE.call(&node.endpoint, voter, &()).await {
        Err(CallError::Closed) => bail!(
            "{voter} recorded the request, but the set of voters cannot change now; this node will be removed as \
         soon as it can"
        ),
        outcome => Ok(outcome?),
    }
}
