//! The transactions that bootstrap a cluster, admit a node and remove one. All conditions are preconditions of the
//! command, so two voters that decide concurrently cannot both succeed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use ipnet::IpNet;
use store::{Command, Guard, Op, RequestId, View};

use crate::VoterPreference;
use crate::addresses::{self, AddressError, Addresses};
use crate::id::{KeyFingerprint, NodeId, Role};
use crate::member::{Cluster, Member, cluster, member, members, put};
use crate::reachability::Reachability;
use crate::token::{TokenRecord, tokens};
use crate::{features, former, keys, ranges, sites, trust};

/// A node that wants to join. `key` was proven by the handshake; the rest is as the node presented it.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The node's random ID.
    pub id: NodeId,
    /// The key of its connection.
    pub key: KeyFingerprint,
    /// The requested name.
    pub name: String,
    /// Control endpoints.
    pub addresses: Vec<SocketAddr>,
    /// API endpoints.
    pub api_addresses: Vec<SocketAddr>,
    /// Whether it may become a voter.
    pub voter: VoterPreference,
    /// The node's failure zone.
    pub zone: String,
    /// Labels for the node's Node object.
    pub labels: BTreeMap<String, String>,
    /// How it is connected, as far as its join request shows.
    pub reachability: Reachability,
    /// Whether to replace the member that has this name.
    pub replace: bool,
    /// The public part of its join token.
    pub token_id: String,
    /// The hash of its join token's secret.
    pub token_hash: String,
}

/// The decision about a [`Candidate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It is already a member, and nothing changes.
    AlreadyMember(Member),
    /// Propose the command. If it is rejected, decide again on a newer view.
    Admit {
        /// The new member record.
        member: Box<Member>,
        /// The command that admits the node.
        command: Command,
        /// The member that it replaces.
        retired: Option<NodeId>,
    },
}

/// The reason why a candidate is rejected. The join protocol has its own messages for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    /// The token does not exist.
    #[error("unknown token")]
    UnknownToken,
    /// The token's secret is wrong.
    #[error("wrong secret")]
    WrongSecret,
    /// The token has expired.
    #[error("expired token")]
    Expired,
    /// A single-use token was already used.
    #[error("token used by {0}")]
    Used(String),
    /// Another member has the name.
    #[error("the name {name} is taken by node {holder}")]
    NameTaken {
        /// The requested name.
        name: String,
        /// The member that has it.
        holder: NodeId,
    },
    /// A worker would replace a member that may vote.
    #[error("the token is for workers only, and {0} may vote: use a token from `mesh token create` without --worker")]
    WorkerOnly(String),
    /// A worker requested an address that it may not use.
    #[error(transparent)]
    Address(AddressError),
    /// The ID or key belonged to a removed member.
    #[error("node {0} was removed")]
    Removed(NodeId),
    /// All pod ranges are allocated.
    #[error("no pod range is left in {0}: add one with `mesh pod-range add`")]
    NoPodRange(String),
    /// This voter has not applied the cluster's bootstrap yet.
    #[error("the cluster has not been created yet")]
    NotReady,
}

/// Decides whether to admit a candidate. `now` is in Unix seconds.
///
/// # Errors
/// Returns the reason for the rejection.
pub fn admit(view: &View, candidate: &Candidate, now: i64, request: RequestId) -> Result<Admission, AdmissionError> {
    let cluster = cluster(view).ok_or(AdmissionError::NotReady)?;

    // This comes before the token check, so that a node whose response was lost can retry with a used or expired token.
    if let Some(known) = member(view, candidate.id).filter(|known| known.key == candidate.key) {
        return Ok(Admission::AlreadyMember(known));
    }

    let token = check_token(view, candidate, now)?;
    reject_removed(view, candidate)?;

    let members = members(view);
    let retired = retired(&members, candidate)?;
    if let Some(voter) = retired.filter(|old| token.worker && old.voter.may_vote()) {
        return Err(AdmissionError::WorkerOnly(voter.name.clone()));
    }

    let voter = token.grants(candidate.voter);
    let mut member = Member { voter, ..new_member(view, &members, candidate)? };
    // The rank is a part of the reachability, which members below this level do not understand.
    if features::level(view) >= features::RELAYS {
        sites::rank_last(&mut member, &members);
    }

    // The holder of any other token can become a voter, and with that sign any certificate.
    if token.worker {
        let others: Vec<_> = members.iter().filter(|other| retired.is_none_or(|old| old.id != other.id)).collect();
        check_addresses(view, &cluster, &member, &others).map_err(AdmissionError::Address)?;
    }

    // The token's guard fails if the token is used up or deleted in the meantime. The name and the pod ranges need no
    // guard, because `entry` claims them.
    let mut guards = vec![Guard::Absent(keys::member(candidate.id)), token_guard(view, &token)];
    let mut ops = Vec::new();

    // The removal comes first, because it releases the name that the new member claims.
    if let Some(old) = retired {
        guards.push(Guard::Present(keys::member(old.id)));
        ops.extend(removal(old));
    }

    ops.extend(entry(&member));
    if token.once {
        let used = TokenRecord { used_by: Some(member.name.clone()), ..token };
        ops.push(put(keys::token(&used.id), &used));
    }

    let command = Command { request, guards, ops };
    Ok(Admission::Admit { member: Box::new(member), command, retired: retired.map(|old| old.id) })
}

/// Builds the transaction that bootstraps a cluster with its first member. `secrets` must already be encrypted.
pub fn bootstrap(cluster: &Cluster, first: &Member, secrets: &[(&str, Vec<u8>)], request: RequestId) -> Command {
    let mut ops = vec![put(keys::CLUSTER.into(), cluster)];
    ops.extend(entry(first));
    ops.extend(secrets.iter().map(|(name, sealed)| trust::put_secret(name, sealed.clone())));
    Command { request, guards: vec![Guard::Absent(keys::CLUSTER.into())], ops }
}

/// Builds the transaction that removes a member. Its ID and key are permanently rejected; see [`former`].
pub fn remove(member: &Member, request: RequestId) -> Command {
    Command { request, guards: vec![Guard::Present(keys::member(member.id))], ops: removal(member) }
}

/// Returns the pod ranges of a cluster's first member.
pub fn first_pod_ranges(cluster: &Cluster) -> Vec<IpNet> {
    ranges::free(&ranges::initial_pools(cluster), &BTreeSet::new()).unwrap_or_default()
}

fn check_token(view: &View, candidate: &Candidate, now: i64) -> Result<TokenRecord, AdmissionError> {
    let token =
        tokens(view).into_iter().find(|token| token.id == candidate.token_id).ok_or(AdmissionError::UnknownToken)?;

    if token.secret_hash != candidate.token_hash {
        return Err(AdmissionError::WrongSecret);
    }
    if let Some(name) = &token.used_by {
        return Err(AdmissionError::Used(name.clone()));
    }
    if !token.is_current(now) {
        return Err(AdmissionError::Expired);
    }

    Ok(token)
}

fn token_guard(view: &View, token: &TokenRecord) -> Guard {
    let key = keys::token(&token.id);
    match view.get(&key) {
        Some(record) => Guard::Unchanged(key, record.modified),
        // A token that is not stored under its own ID must not admit anything, and this guard then fails.
        None => Guard::Present(key),
    }
}

/// Checks all addresses of a joining member.
fn check_addresses(view: &View, cluster: &Cluster, member: &Member, others: &[&Member]) -> Result<(), AddressError> {
    let pod_ranges = ranges::pools(view).into_iter().map(|pool| pool.range);
    let reserved: Vec<_> = pod_ranges.chain(cluster.service_ranges.iter().copied()).collect();

    // `validate` skips the addresses that a member already has, so it gets a record without any.
    let newcomer = Addresses::default().apply_to(member);
    addresses::validate(&newcomer, &Addresses::of(member), others, &reserved)
}

fn reject_removed(view: &View, candidate: &Candidate) -> Result<(), AdmissionError> {
    if former::is_former(view, candidate.id, candidate.key) {
        return Err(AdmissionError::Removed(candidate.id));
    }
    Ok(())
}

/// Returns the member that the candidate replaces, if its name is taken.
fn retired<'a>(members: &'a [Member], candidate: &Candidate) -> Result<Option<&'a Member>, AdmissionError> {
    let holder = members.iter().find(|member| member.name == candidate.name);
    match holder {
        Some(holder) if !candidate.replace => {
            Err(AdmissionError::NameTaken { name: candidate.name.clone(), holder: holder.id })
        }
        holder => Ok(holder),
    }
}

fn new_member(view: &View, members: &[Member], candidate: &Candidate) -> Result<Member, AdmissionError> {
    // A replaced member's ranges still count as taken, so its successor gets other ones.
    let taken = members.iter().flat_map(|member| member.pod_ranges.iter().copied()).collect();
    let pools = ranges::pools(view);
    let pod_ranges = ranges::free(&pools, &taken).ok_or_else(|| {
        let all: Vec<String> = pools.iter().map(|pool| pool.range.to_string()).collect();
        AdmissionError::NoPodRange(all.join(", "))
    })?;

    Ok(Member {
        id: candidate.id,
        name: candidate.name.clone(),
        key: candidate.key,
        addresses: candidate.addresses.clone(),
        api_addresses: candidate.api_addresses.clone(),
        pod_addresses: Vec::new(),
        role: Role::Worker,
        voter: candidate.voter,
        zone: candidate.zone.clone(),
        pod_ranges,
        leaving: false,
        labels: candidate.labels.clone(),
        reachability: candidate.reachability.clone(),
    })
}

/// Returns the operations that store a member's record and its claims.
pub(crate) fn entry(member: &Member) -> Vec<Op> {
    let id: Arc<str> = member.id.to_string().into();
    let claim = |name, owner: &Arc<str>| Op::Claim { name, owner: owner.clone() };

    let mut ops = vec![
        put(keys::member(member.id), member),
        claim(keys::name_claim(&member.name), &id),
        claim(keys::id_claim(member.id), &member.key.to_string().into()),
        claim(keys::key_claim(member.key), &id),
    ];

    ops.extend(member.pod_ranges.iter().map(|range| claim(keys::pod_range_claim(*range), &id)));
    ops
}

/// The claims on the ID and the key are not released. They are what keeps a former member out.
fn removal(member: &Member) -> Vec<Op> {
    let owner: Arc<str> = member.id.to_string().into();
    let mut ops = vec![
        Op::Delete(keys::member(member.id)),
        Op::Delete(keys::features(member.id)),
        Op::Delete(keys::state_hash(member.id)),
        former::removal_record(member.id),
        Op::Release { name: keys::name_claim(&member.name), owner: owner.clone() },
    ];

    let ranges = member.pod_ranges.iter().map(|range| keys::pod_range_claim(*range));
    ops.extend(ranges.map(|name| Op::Release { name, owner: owner.clone() }));
    ops
}

#[cfg(test)]
mod tests;
