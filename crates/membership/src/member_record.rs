//! What the updates of a member's addresses, reachability and settings have in common.

use membership_core::{Member, NodeId, keys, member};
use net_cluster::Endpoint;
use node_base::handles::{LocalNode, Members, Store};
use store::{Guard, View};

/// The handles for requesting an update as a member, and for verifying and committing it as a voter.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
}

/// Why a member's record cannot be updated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("no such member")]
    NoSuchMember,
    #[error("its record is unreadable")]
    Unreadable,
    #[error("the cluster does not exist yet")]
    NoCluster,
    #[error("the zone {0:?} is not a valid label value")]
    InvalidZone(String),
}

/// Returns a member, and the precondition that its record has not changed since `view`.
pub(crate) fn read(view: &View, id: NodeId) -> Result<(Member, Guard), RecordError> {
    let key = keys::member(id);
    let record = view.get(&key).ok_or(RecordError::NoSuchMember)?;
    let member = member::decode(record).ok_or(RecordError::Unreadable)?;

    Ok((member, Guard::Unchanged(key, record.modified)))
}

/// Returns the voters in the order in which to request an update: this node first, and unreachable ones last.
pub(crate) fn voters_to_try(members: &Members, endpoint: &Endpoint) -> Vec<NodeId> {
    let mut voters = members.nearest_voters(endpoint);
    if members.peers.load().voters().any(|voter| voter.id == members.local_id) {
        voters.insert(0, members.local_id);
    }
    voters
}
