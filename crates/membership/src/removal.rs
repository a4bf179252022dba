//! Permanently removes a member, either at its own request ([`forget`]) or at an operator's ([`Remover`]).
//!
//! This module only marks the member record. The leader then demotes the member and deletes the record, and the
//! controllers clean up its Node, pods and endpoints. Pods that still run on a forcibly removed machine are not handled
//! here.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use health_types::problem::NO_QUORUM_FIX;
use membership_core::voters::{RemovalError, check_removable};
use membership_core::{Member, NodeId, former, keys, member};
use net_cluster::rpc::{Empty, Handlers};
use net_cluster::{Endpoint, declare_calls};
use node_base::audit::CallAuditor;
use node_base::config::Config;
use node_base::handles::{Members, Store};
use store::{Freshness, Guard, Scope, Storage};
use supervisor::Error;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tracing::info;

use crate::presence::{self, CONFIRM_TIMEOUT, Presence};
use crate::quorum::quorum;

/// How long [`forget`] waits for the removal, which takes a voter change and a few writes.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// How often a node that neither leads nor knows another voter looks for its successor.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(500);

declare_calls! {
    /// Requests the removal of the caller. The response confirms that it is removed.
    pub LEAVE = Rpc 0x011 for Members: Empty => Empty;
}

/// The reason why a member was not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    /// No member has this name or ID.
    #[error("member {requested:?} not found; the members are {known}")]
    Unknown {
        /// The requested name or ID.
        requested: String,
        /// Names of the members.
        known: String,
    },
    /// The member is this node.
    #[error("{0} is this node: use `mesh leave` there, or send the command to another node")]
    Itself(String),
    /// The member responds.
    #[error(
        "node {0} is alive: run `mesh leave` there, which drains its pods first; or remove it with --force, \
         which stops its pods without draining"
    )]
    Alive(String),
    /// The member is neither known to be alive nor to be down.
    #[error(
        "nothing was changed, because node {0} may still be running: it does not respond, but the voters cannot confirm \
         that it is down. Check `mesh status` and try again, or remove it with --force, which stops its pods without \
         draining"
    )]
    Unconfirmed(String),
    /// The remaining members could not keep a quorum.
    #[error(transparent)]
    Needed(#[from] RemovalError),
    /// There is no quorum.
    #[error("there is no quorum, because too few voters are reachable: {NO_QUORUM_FIX}")]
    NoQuorum(#[source] Error),
    /// The voter set did not change in time.
    #[error(
        "node {name} is marked as leaving, and will be removed as soon as the voter set can change; see `mesh \
     status`"
    )]
    Waiting {
        /// The member's name.
        name: String,
        /// The error that ended the wait.
        #[source]
        source: Error,
    },
}

/// The handles for removing a member.
#[derive(Clone, Copy)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Remover<'a> {
    pub config: &'a Config,
    pub store: &'a Store,
    pub members: &'a Members,
    pub endpoint: &'a Endpoint,
}

impl Remover<'_> {
    /// Removes the member with this name or ID. Without `force`, it must be confirmed to be down.
    ///
    /// # Errors
    /// Returns a [`RemoveError`] with the reason and a suggested fix.
    pub async fn remove(self, name_or_id: &str, force: bool) -> Result<Member, RemoveError> {
        let records = self.newest_members().await?;
        let leaver = find(&records, name_or_id)?;
        if leaver.id == self.members.local_id {
            return Err(RemoveError::Itself(leaver.name.clone()));
        }

        // A member that is marked as leaving is removed in any case, and a repeated command only waits for that.
        let must_be_down = !force && !leaver.leaving;
        if must_be_down {
            self.ensure_down(leaver, CONFIRM_TIMEOUT).await?;
        }

        // Each check takes time, in which the members can change and this one can return.
        self.check_quorum_without(&self.newest_members().await?, leaver).await?;
        if must_be_down {
            self.ensure_down(leaver, Duration::ZERO).await?;
        }

        info!(node = leaver.name, id = %leaver.id, force, "removing a member");
        let waiting = |source| RemoveError::Waiting { name: leaver.name.clone(), source };
        forget(self.store, leaver.id).await.map_err(waiting)?;
        Ok(leaver.clone())
    }

    /// On a voter, checks that the voters that would remain without `leaver` have a quorum.
    ///
    /// # Errors
    /// Names the voters that do not respond.
    pub async fn check_quorum_without(self, records: &[Member], leaver: &Member) -> Result<(), RemovalError> {
        let quorum = quorum(&self.store.raft.status(), self.config.voter_placement);

        // Only the members with the log are asked. There can be thousands of others, and they cannot vote soon.
        let mut replicas = &quorum.voters | &quorum.learners;
        replicas.remove(&leaver.id);
        let responding = presence::responding(self.endpoint, replicas.clone(), replicas.len()).await;

        let is_unreachable = |id: &NodeId| {
            if replicas.contains(id) {
                return !responding.contains(id);
            }
            self.members.liveness.unreachable_for(*id).is_some()
        };
        let unreachable: BTreeSet<_> = records.iter().map(|member| member.id).filter(is_unreachable).collect();

        check_removable(records, &quorum, &unreachable, leaver, self.config.max_voters)
    }

    async fn newest_members(self) -> Result<Vec<Member>, RemoveError> {
        let view = self.store.raft.read(Freshness::Linearizable).await;
        Ok(member::members(&view.map_err(|error| RemoveError::NoQuorum(error.into()))?))
    }

    async fn ensure_down(self, member: &Member, limit: Duration) -> Result<(), RemoveError> {
        match presence::confirm(self.members, self.endpoint, member.id, limit).await {
            Presence::Down => Ok(()),
            Presence::Alive => Err(RemoveError::Alive(member.name.clone())),
            Presence::Unknown => Err(RemoveError::Unconfirmed(member.name.clone())),
        }
    }
}

fn find<'a>(members: &'a [Member], name_or_id: &str) -> Result<&'a Member, RemoveError> {
    let is_requested = |member: &&Member| member.name == name_or_id || member.id.to_string() == name_or_id;
    if let Some(member) = members.iter().find(is_requested) {
        return Ok(member);
    }

    // Sort by name, because the order by ID means nothing to the user.
    let mut names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    Err(RemoveError::Unknown { requested: name_or_id.to_owned(), known: names.join(", ") })
}

/// Lets the successor of a former only voter tell it of its removal.
///
/// A node accepts that notice only from a recorded voter. The only voter can lose contact before its successor's role is
/// recorded, and then knows the successor only from Raft's own membership.
pub async fn trust_successor(store: &Store, members: &Members, endpoint: &Endpoint) -> Infallible {
    let mut leadership = store.raft.leadership();
    loop {
        let knows_other_voter = members.peers.load().voters().any(|voter| voter.id != members.local_id);
        if knows_other_voter || store.leading().is_some() {
            if leadership.changed().await.is_err() {
                std::future::pending::<Infallible>().await;
            }
            continue;
        }

        if let Some(successor) = store.raft.status().voters.into_iter().find(|id| *id != members.local_id) {
            endpoint.trust_successor(successor);
        }
        // No channel announces a change of Raft's membership.
        clock::tick(SUCCESSOR_POLL_INTERVAL).await;
    }
}

/// Serves [`LEAVE`].
pub fn register(store: Store, auditor: CallAuditor, handlers: &Handlers) {
    handlers.unary(LEAVE, (store, auditor), |(store, auditor), caller, ()| async move {
        auditor.record(caller, "leave", "members", forget(&store, caller)).await
    });
}

/// Marks a member as leaving and waits until it is removed. Succeeds if it is already gone.
///
/// # Errors
/// Fails if there is no quorum or the voter set does not change in time, and the member then stays marked. Also fails on
/// a node whose state does not know the member.
pub async fn forget(store: &Store, id: NodeId) -> Result<(), Error> {
    let view = store.view().await?;
    let Some(member) = member::member(&view, id) else {
        // The member erases its data after a success. A worker has no state, so a missing record proves nothing.
        let is_removed = former::removed(&view).iter().any(|(removed, _)| *removed == id);
        return if is_removed { Ok(()) } else { Err("this node has no record of the member".into()) };
    };

    let key = keys::member(id);
    let scope = Scope { prefix: key.clone(), index: None };
    let mut changes = store.raft.watch(scope, view.revision())?;

    let leaving = Member { leaving: true, ..member };
    store.write(vec![Guard::Present(key.clone())], vec![member::put(key, &leaving)]).await?;

    let removed = async {
        while let Some(events) = changes.next().await {
            if events?.iter().any(|event| event.new.is_none()) {
                return Ok(());
            }
        }
        Err(Error::from("this node lost contact with the cluster"))
    };
    timeout(TIMEOUT, removed).await?
}
