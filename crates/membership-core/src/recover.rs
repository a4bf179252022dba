//! The transactions that start a new history after disks were lost: [`from_survivor`] on an existing member, and
//! [`restore`] on a new node. The `consensus` crate provides the starting state and advances its revision.

use std::collections::BTreeSet;

use store::{Command, Op, RequestId, View};

use crate::id::{NodeId, Role};
use crate::member::{Cluster, Member, cluster, member, members, put};
use crate::{bootstrap, keys, remove};

/// The plan of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The command to apply.
    pub command: Command,
    /// The only voter afterwards.
    pub voter: Member,
    /// The members that are removed. Their IDs are permanently rejected, even if their disks are intact.
    pub forgotten: Vec<Member>,
    /// The cluster record afterwards.
    pub cluster: Cluster,
}

/// The reason why a state cannot be recovered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The state has no cluster record.
    #[error("it holds no cluster: it never received the cluster's state")]
    NoCluster,
    /// According to its own disk, the survivor was removed or never admitted.
    #[error("node {0} is not a member in the state on its own disk")]
    NotMember(NodeId),
}

/// Makes one member the only voter. The other voters are removed, because two of them that come back could elect a
/// leader of the old history. Non-voters stay members. `incarnation` must be higher than the cluster's.
///
/// # Errors
/// See [`RecoveryError`].
pub fn from_survivor(
    view: &View,
    survivor: NodeId,
    voters: &BTreeSet<NodeId>,
    incarnation: u64,
    request: RequestId,
) -> Result<Recovery, RecoveryError> {
    let cluster = Cluster { incarnation, ..cluster(view).ok_or(RecoveryError::NoCluster)? };
    let own = member(view, survivor).ok_or(RecoveryError::NotMember(survivor))?;
    let voter = Member { role: Role::Voter, leaving: false, ..own };

    // A member's recorded role lags behind Raft's voter set, so a member counts as a voter if either says so.
    let others = members(view).into_iter().filter(|member| member.id != survivor);
    let (forgotten, remaining): (Vec<_>, Vec<_>) =
        others.partition(|member| member.role == Role::Voter || voters.contains(&member.id));

    let mut ops = vec![put(keys::CLUSTER.into(), &cluster), put(keys::member(survivor), &voter)];
    ops.extend(forgotten.iter().flat_map(|member| removal(member, request)));

    // None of the remaining members holds a log of the new history.
    ops.extend(
        remaining.into_iter().map(|member| put(keys::member(member.id), &Member { role: Role::Worker, ..member })),
    );

    Ok(Recovery { command: Command { request, guards: Vec::new(), ops }, voter, forgotten, cluster })
}

/// Makes a new node the only member of a backup's cluster. All members in the backup are removed, even one with the
/// same name. `incarnation` must be higher than the cluster's.
///
/// # Errors
/// Returns [`RecoveryError::NoCluster`] if the state has no cluster record.
pub fn restore(view: &View, voter: Member, incarnation: u64, request: RequestId) -> Result<Recovery, RecoveryError> {
    let cluster = Cluster { incarnation, ..cluster(view).ok_or(RecoveryError::NoCluster)? };
    let forgotten = members(view);

    // The removals come first, because they release the names and ranges that the new member may claim. Only the
    // operations of `bootstrap` are used: its guard would reject the existing cluster record.
    let mut ops: Vec<Op> = forgotten.iter().flat_map(|member| removal(member, request)).collect();
    ops.extend(bootstrap(&cluster, &voter, &[], request).ops);

    Ok(Recovery { command: Command { request, guards: Vec::new(), ops }, voter, forgotten, cluster })
}

fn removal(member: &Member, request: RequestId) -> Vec<Op> {
    remove(member, request).ops
}

#[cfg(test)]
mod tests;
