//! Handles join requests. On a voter, [`membership::admit`] makes the decision, and this module commits it. Other
//! members forward them.

mod arrival;
mod audit;
mod ranges;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver::saved_nodes::{self, SavedNode};
use futures::future::BoxFuture;
use membership::reachability::Reachability;
use membership::{AdmissionError, Candidate, Member, NodeId, Role, VoterPreference, features, member};
use net_cluster::admit::{self, Arrival, Decision};
use net_cluster::wire::{JoinRejection, JoinRequest, JoinResponse, WIRE};
use net_cluster::{Peer, Removed};
use store::{Freshness, Outcome, Storage, View};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use crate::context::feed::{Feed, dns_addresses};
use crate::context::{Context, request_id, unix_now};
use crate::pki::secrets::Secrets;

/// Attempts before giving up when other voters' admissions keep winning the race.
const MAX_ATTEMPTS: usize = 16;

/// How long to wait for a member that is being replaced to become unreachable. Detecting a dead machine takes about two
/// seconds. Shorter than the 15 s allowed for a decision.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Tells a joining node that the cluster is busy, and when to retry.
const BUSY: JoinRejection = JoinRejection::Busy { retry_after_ms: 500 };

/// Admits nodes on behalf of the cluster.
pub struct Admission {
    /// The node's shared state.
    pub context: Arc<Context>,
    /// Serializes admissions from decision to commit, because all but one of several concurrent ones would conflict.
    pub lock: Mutex<()>,
}

impl net_cluster::Admission for Admission {
    fn admit(&self, request: JoinRequest, arrival: Arrival, entry: Option<NodeId>) -> BoxFuture<'_, Decision> {
        Box::pin(async move {
            let may_forward = entry.is_none() && arrival.details.is_some();
            match self.secrets().await {
                Ok(secrets) => {
                    let decision = self.decide(&secrets, &request, &arrival, entry.unwrap_or(self.context.id())).await;
                    crate::audit::record(&self.context, audit::action(&request, &arrival, &decision)).await;
                    decision
                }
                Err(rejection) if may_forward => self.forward(request, &arrival).await.unwrap_or(Err(rejection)),
                Err(rejection) => Err(rejection),
            }
        })
    }
}

impl Admission {
    /// Carries a request to a voter, which the joining node may be unable to dial.
    async fn forward(&self, request: JoinRequest, arrival: &Arrival) -> Option<Decision> {
        for voter in self.context.nearest_voters() {
            if let Some(decision) = admit::forward(&self.context.endpoint, voter, request.clone(), arrival).await {
                return Some(decision);
            }
        }
        None
    }

    /// Decides about a request that arrived at the member `entry`.
    async fn decide(&self, secrets: &Secrets, request: &JoinRequest, arrival: &Arrival, entry: NodeId) -> Decision {
        let mut unreachable = None;
        for _ in 0..MAX_ATTEMPTS {
            let guard = self.lock.lock().await;
            let view = self.context.raft.read(Freshness::Linearizable).await.map_err(|_| BUSY)?;
            let cluster = member::cluster(&view).ok_or(BUSY)?;
            if let Some(theirs) = request.cluster.clone().filter(|theirs| *theirs != cluster.id) {
                return Err(JoinRejection::OtherCluster { ours: cluster.id, theirs });
            }
            let lacking = features::lacking(&view, features::RELAYS);
            let reachability = match arrival::barrier(request, arrival) {
                Some(barrier) if !lacking.is_empty() => {
                    warn!(
                        node = request.name,
                        ?lacking,
                        "a node joins from behind {barrier}, but cannot use relays until these members are upgraded"
                    );
                    Reachability::default()
                }
                barrier => Reachability { barrier, ..Reachability::default() },
            };
            let candidate = candidate(request, arrival, reachability);
            let admission = membership::admit(&view, &candidate, unix_now(), request_id());
            match admission.map_err(|refused| to_rejection(&refused, request))? {
                membership::Admission::AlreadyMember(member) => {
                    drop(guard);
                    return self.response(secrets, request, &member, true).await;
                }
                membership::Admission::Admit { retired: Some(old), .. } if unreachable != Some(old) => {
                    drop(guard);
                    if self.is_alive(old).await {
                        return Err(alive(&candidate.name));
                    }
                    unreachable = Some(old);
                }
                membership::Admission::Admit { member, mut command, .. } => {
                    check_saved_labels(&view, &member)?;
                    let feed = self.context.feed_of(&view).ok_or(BUSY)?;
                    let networks = arrival.details.as_ref().map_or(&[][..], |details| &details.networks);
                    ranges::check(&feed.reserved_ranges(), &dns_addresses(&cluster), &member.addresses, networks)?;

                    arrival::record(&view, &mut command, &member, arrival, lacking.is_empty().then_some(entry));
                    match self.context.raft.propose(command).await {
                        Ok(Outcome::Applied { .. }) => {
                            drop(guard);
                            return self.response(secrets, request, &member, false).await;
                        }
                        Ok(Outcome::Refused(_)) => {}
                        Err(_) => return Err(BUSY),
                    }
                }
            }
        }
        Err(BUSY)
    }

    /// Returns whether the member stays reachable, in which case it must not be replaced.
    async fn is_alive(&self, holder: NodeId) -> bool {
        let mut changes = self.context.liveness.live();
        let unreachable = async {
            while holder == self.context.id() || self.context.liveness.unreachable_for(holder).is_none() {
                // The sender lives as long as this node.
                let _ = changes.changed().await;
            }
        };
        timeout(UNREACHABLE_TIMEOUT, unreachable).await.is_err()
    }

    async fn secrets(&self) -> Result<Secrets, JoinRejection> {
        let view = self.context.view().await.map_err(|_| BUSY)?;
        // A former voter still has the key, so check the role too.
        let votes = member::member(&view, self.context.id()).is_some_and(|member| member.role == Role::Voter);
        let Some(key) = self.context.cluster_key.borrow().clone().filter(|_| votes) else {
            return Err(elsewhere(&view));
        };
        Secrets::open(&view, &key).map_err(|error| {
            warn!(%error, "cannot admit a node");
            BUSY
        })
    }

    async fn response(&self, secrets: &Secrets, request: &JoinRequest, member: &Member, already: bool) -> Decision {
        let view = self.context.view().await.map_err(|_| BUSY)?;
        let feed = self.context.feed_of(&view).ok_or(BUSY)?;
        let cluster = feed.cluster.as_ref().ok_or(BUSY)?;
        let certificate = secrets.node_certificate(&cluster.id, member.id, &member.name, &request.csr);
        let response = JoinResponse {
            wire: WIRE.newest,
            already,
            certificate: certificate.map_err(|error| JoinRejection::Invalid(error.to_string()))?,
            authority: secrets.node.certificate().to_vec(),
            api_authority: secrets.api.certificate().to_vec(),
            cluster: cluster.id.clone(),
            incarnation: cluster.incarnation,
            feature_level: feed.feature_level,
            members: peers(&feed.members),
            removed: removed(&feed),
        };
        let special = feed.members.iter().filter(|member| !member.reachability.is_default());
        Ok((response, special.map(|member| (member.id, member.reachability.clone())).collect()))
    }
}

/// Converts a member to the `net-cluster` crate's type.
pub fn peer(member: &Member) -> Peer {
    Peer {
        id: member.id,
        key: member.key,
        addresses: member.addresses.clone(),
        role: member.role,
        name: member.name.clone(),
    }
}

/// Converts members to the `net-cluster` crate's type.
pub(crate) fn peers(members: &[Arc<Member>]) -> Vec<Peer> {
    members.iter().map(|member| peer(member)).collect()
}

/// Returns the former members as the `net-cluster` crate's type.
pub(crate) fn removed(feed: &Feed) -> Vec<Removed> {
    feed.removed.iter().map(|(id, key)| Removed { id: *id, key: *key }).collect()
}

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

/// A worker token cannot replace a member that may vote, so it does not get that member's labels after a restore either.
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

fn alive(name: &str) -> JoinRejection {
    JoinRejection::Invalid(format!(
        "node {name} is alive and is not replaced: choose another --name, or first run `mesh leave` on it or \
         stop it"
    ))
}

fn elsewhere(view: &View) -> JoinRejection {
    let voters = member::members(view).into_iter().filter(|member| member.role == Role::Voter);
    JoinRejection::redirect(&voters.flat_map(|voter| voter.addresses).collect::<Vec<_>>())
}

fn to_rejection(refused: &AdmissionError, request: &JoinRequest) -> JoinRejection {
    match refused {
        AdmissionError::UnknownToken => JoinRejection::UnknownToken(request.token),
        AdmissionError::WrongSecret => JoinRejection::WrongSecret(request.token),
        AdmissionError::Expired => JoinRejection::ExpiredToken(request.token),
        AdmissionError::Used(_) => JoinRejection::UsedToken(request.token),
        AdmissionError::NameTaken { name, holder } => JoinRejection::NameTaken { name: name.clone(), holder: *holder },
        AdmissionError::Removed(id) => JoinRejection::Removed(*id),
        AdmissionError::NoPodRange(_) | AdmissionError::Address(_) | AdmissionError::WorkerOnly(_) => {
            JoinRejection::Invalid(refused.to_string())
        }
        AdmissionError::NotReady => BUSY,
    }
}
