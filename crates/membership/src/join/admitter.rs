//! The actor that commits admissions. It handles one at a time, because all but one of several concurrent ones would
//! conflict.

use std::net::SocketAddr;
use std::time::Duration;

use apiserver::saved_nodes::{self, SavedNode};
use membership_core::reachability::Reachability;
use membership_core::{Admission, AdmissionError, Candidate, Member, NodeId, VoterPreference, features, member};
use net_cluster::admit::Arrival;
use net_cluster::wire::{JoinRejection, JoinRequest};
use node_base::handles::feed::dns_addresses;
use node_base::handles::{Members, Store, request_id, unix_now};
use store::{Freshness, Outcome, Storage, View};
use supervisor::Respond;
use tracing::warn;

use super::{BUSY, arrival, ranges};

/// Time limit of one attempt, which is a linearizable read and a write.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Adds members to the replicated state.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Admitter {
    pub store: Store,
    pub members: Members,
}

/// Requests one attempt to admit a node.
pub(super) struct Admit {
    pub(super) request: JoinRequest,
    pub(super) arrival: Arrival,
    /// The member that the node dialed.
    pub(super) entry: NodeId,
    /// A member that was confirmed to be down, so that the node may take its name.
    pub(super) replaceable: Option<NodeId>,
}

/// The result of an attempt that was not rejected.
pub(super) enum Attempt {
    Admitted(Member),
    AlreadyMember(Member),
    /// Nothing was written. The caller confirms that this member is down, so that other joins continue meanwhile.
    WouldReplace(NodeId),
    /// The state changed before the commit.
    Conflict,
}

impl Respond<Admit> for Admitter {
    type Response = Result<Attempt, JoinRejection>;

    async fn respond(&mut self, Admit { request, arrival, entry, replaceable }: Admit) -> Self::Response {
        // A stale view could reject a token that was created a moment ago on another voter.
        let view = self.store.raft.read(Freshness::Linearizable).await.map_err(|_| BUSY)?;
        let cluster = member::cluster(&view).ok_or(BUSY)?;
        if let Some(theirs) = &request.cluster
            && *theirs != cluster.id
        {
            return Err(JoinRejection::OtherCluster { ours: cluster.id, theirs: theirs.clone() });
        }

        // The node would stop as soon as it saw the level, and remain as a member that is always down.
        if arrival.details.features < features::level(&view) {
            return Err(JoinRejection::Invalid(format!(
                "the cluster uses features that the joining node's release lacks: install mesh {} on it, and run the \
                 same command again",
                env!("CARGO_PKG_VERSION")
            )));
        }

        let lacking_relays = features::lacking(&view, features::RELAYS);
        let candidate = candidate(&request, &arrival, initial_reachability(&request, &arrival, &lacking_relays));
        let (member, mut command) = match membership_core::admit(&view, &candidate, unix_now(), request_id()) {
            Err(error) => return Err(to_rejection(&error, &request)),
            Ok(Admission::AlreadyMember(member)) => return Ok(Attempt::AlreadyMember(member)),
            Ok(Admission::Admit { retired: Some(old), .. }) if replaceable != Some(old) => {
                return Ok(Attempt::WouldReplace(old));
            }
            Ok(Admission::Admit { member, command, .. }) => (member, command),
        };

        check_saved_labels(&view, &member)?;
        let feed = self.members.feed_of(&view).ok_or(BUSY)?;
        let networks = &arrival.details.networks;
        ranges::check(&feed.reserved_ranges(), &dns_addresses(&cluster), &member.addresses, networks)?;

        arrival::record(&view, &mut command, &member, &arrival, lacking_relays.is_empty().then_some(entry));
        match self.store.raft.propose(command).await {
            Ok(Outcome::Applied { .. }) => Ok(Attempt::Admitted(*member)),
            Ok(Outcome::Refused(_)) => Ok(Attempt::Conflict),
            // The write may still be applied. The node's retry then finds that it is a member already.
            Err(_) => Err(BUSY),
        }
    }
}

/// Returns the reachability that a joining node starts with. `lacking` names the members whose release has no relays.
/// While there are any, the node is recorded as open even if it is behind a NAT.
fn initial_reachability(request: &JoinRequest, arrival: &Arrival, lacking: &[String]) -> Reachability {
    let Some(barrier) = arrival::barrier(request, arrival) else { return Reachability::default() };

    if !lacking.is_empty() {
        warn!(
            node = request.name,
            ?lacking,
            "a node joins from behind {barrier}, but cannot use relays until these members are upgraded"
        );
        return Reachability::default();
    }
    Reachability { barrier: Some(barrier), ..Reachability::default() }
}

/// Converts a join request to the input of [`membership_core::admit`].
fn candidate(request: &JoinRequest, arrival: &Arrival, reachability: Reachability) -> Candidate {
    let Arrival { key, from, .. } = *arrival;
    let reachable = |addresses: &[SocketAddr]| addresses.iter().map(|address| specified(*address, from)).collect();
    Candidate {
        id: request.node,
        key,
        name: request.name.clone(),
        addresses: reachable(&request.addresses),
        api_addresses: reachable(&request.api_addresses),
        voter: request.voter,
        zone: request.zone.clone().unwrap_or_default(),
        labels: request.labels.clone(),
        reachability,
        replace: request.replace,
        token_id: request.token.to_string(),
        token_hash: request.secret.hash(request.token).to_string(),
    }
}

/// Replaces an unspecified address with the IP that the request came from.
fn specified(mut address: SocketAddr, from: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(from.ip());
    }
    address
}

/// Rejects a node with a worker-only token if its name would give it the labels that a restore has saved for a member
/// that could vote. Such a token cannot replace that member either.
fn check_saved_labels(view: &View, joining: &Member) -> Result<(), JoinRejection> {
    if joining.voter != VoterPreference::Barred {
        return Ok(());
    }

    let Some(record) = view.get(&saved_nodes::key(&joining.name)) else { return Ok(()) };
    if member::decode::<SavedNode>(record).is_some_and(|saved| saved.admits_worker_token()) {
        return Ok(());
    }

    Err(JoinRejection::Invalid(format!(
        "the token is for workers only, and the name {} has the labels of a former member that could vote: choose \
         another --name, or use a token from `mesh token create` without --worker",
        joining.name
    )))
}

fn to_rejection(error: &AdmissionError, request: &JoinRequest) -> JoinRejection {
    match error {
        AdmissionError::UnknownToken => JoinRejection::UnknownToken(request.token),
        AdmissionError::WrongSecret => JoinRejection::WrongSecret(request.token),
        AdmissionError::Expired => JoinRejection::ExpiredToken(request.token),
        AdmissionError::Used(_) => JoinRejection::UsedToken(request.token),
        AdmissionError::NameTaken { name, holder } => JoinRejection::NameTaken { name: name.clone(), holder: *holder },
        AdmissionError::Removed(id) => JoinRejection::Removed(*id),
        AdmissionError::NoPodRange(_) | AdmissionError::Address(_) | AdmissionError::WorkerOnly(_) => {
            JoinRejection::Invalid(error.to_string())
        }
        AdmissionError::NotReady => BUSY,
    }
}
