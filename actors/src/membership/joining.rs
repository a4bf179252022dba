//! Handles join requests on a voter. [`membership::admit`] makes the decision, and this module commits it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use membership::{Candidate, KeyFingerprint, Member, NodeId, Refused, Role, member};
use net_cluster::wire::{JoinAnswer, JoinRefusal, JoinRequest, WIRE};
use net_cluster::{Peer, Removed};
use store::{Freshness, Outcome, Storage, View};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::warn;

use crate::context::feed::Feed;
use crate::context::{Context, request_id, unix_now};
use crate::pki::secrets::Secrets;

/// Attempts before giving up when other voters' admissions keep winning the race.
const TRIES: usize = 16;

/// How long to wait for a member that is being replaced to become unreachable. Detecting a dead machine takes about two
/// seconds. Shorter than the 15 s allowed for a decision.
const SILENCE_PATIENCE: Duration = Duration::from_secs(8);

/// Tells a joining node that the cluster is busy, and when to retry.
const BUSY: JoinRefusal = JoinRefusal::Busy { retry_after_ms: 500 };

/// Admits nodes on behalf of the cluster.
pub struct Admission {
    /// The node's shared state.
    pub context: Arc<Context>,
    /// Serializes admissions from decision to commit, because all but one of several concurrent ones would conflict.
    pub turn: Mutex<()>,
}

impl net_cluster::Admission for Admission {
    fn admit(
        &self,
        request: JoinRequest,
        key: KeyFingerprint,
        from: SocketAddr,
    ) -> BoxFuture<'_, Result<JoinAnswer, JoinRefusal>> {
        Box::pin(self.decide(request, key, from))
    }
}

impl Admission {
    async fn decide(
        &self,
        request: JoinRequest,
        key: KeyFingerprint,
        from: SocketAddr,
    ) -> Result<JoinAnswer, JoinRefusal> {
        let secrets = self.secrets().await?;
        let candidate = candidate(&request, key, from);
        let mut silent = None;
        for _ in 0..TRIES {
            let turn = self.turn.lock().await;
            let view = self.context.raft.read(Freshness::Linearizable).await.map_err(|_| BUSY)?;
            let cluster = member::cluster(&view).ok_or(BUSY)?;
            if let Some(theirs) = request.cluster.clone().filter(|theirs| *theirs != cluster.id) {
                return Err(JoinRefusal::OtherCluster { ours: cluster.id, theirs });
            }
            let admission = membership::admit(&view, &candidate, unix_now(), request_id());
            match admission.map_err(|refused| words(&refused, &request))? {
                membership::Admission::Already(member) => {
                    drop(turn);
                    return self.answer(&secrets, &request, &member, true).await;
                }
                membership::Admission::Admit { retired: Some(old), .. } if silent != Some(old) => {
                    drop(turn);
                    if self.is_alive(old).await {
                        return Err(alive(&candidate.name));
                    }
                    silent = Some(old);
                }
                membership::Admission::Admit { member, command, .. } => {
                    match self.context.raft.propose(command).await {
                        Ok(Outcome::Applied { .. }) => {
                            drop(turn);
                            return self.answer(&secrets, &request, &member, false).await;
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
        let silent = async {
            while holder == self.context.id() || self.context.liveness.silence(holder).is_none() {
                // The sender lives as long as this node.
                let _ = changes.changed().await;
            }
        };
        timeout(SILENCE_PATIENCE, silent).await.is_err()
    }

    async fn secrets(&self) -> Result<Secrets, JoinRefusal> {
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

    async fn answer(
        &self,
        secrets: &Secrets,
        request: &JoinRequest,
        member: &Member,
        already: bool,
    ) -> Result<JoinAnswer, JoinRefusal> {
        let view = self.context.view().await.map_err(|_| BUSY)?;
        let feed = self.context.feed_of(&view).ok_or(BUSY)?;
        let cluster = feed.cluster.as_ref().ok_or(BUSY)?;
        let certificate = secrets.node_certificate(&cluster.id, member.id, &member.name, &request.csr);
        Ok(JoinAnswer {
            wire: WIRE.newest,
            already,
            certificate: certificate.map_err(|error| JoinRefusal::Invalid(error.to_string()))?,
            authority: secrets.node.certificate().to_vec(),
            api_authority: secrets.api.certificate().to_vec(),
            cluster: cluster.id.clone(),
            incarnation: cluster.incarnation,
            feature_level: feed.feature_level,
            members: peers(&feed.members),
            removed: removed(&feed),
        })
    }
}

/// Converts a member to the `net` crate's type.
pub fn peer(member: &Member) -> Peer {
    Peer {
        id: member.id,
        key: member.key,
        addresses: member.addresses.clone(),
        role: member.role,
        name: member.name.clone(),
    }
}

/// Converts members to the `net` crate's type.
pub(crate) fn peers(members: &[Arc<Member>]) -> Vec<Peer> {
    members.iter().map(|member| peer(member)).collect()
}

/// Returns the former members as the `net` crate's type.
pub(crate) fn removed(feed: &Feed) -> Vec<Removed> {
    feed.removed.iter().map(|(id, key)| Removed { id: *id, key: *key }).collect()
}

fn candidate(request: &JoinRequest, key: KeyFingerprint, from: SocketAddr) -> Candidate {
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

fn alive(name: &str) -> JoinRefusal {
    JoinRefusal::Invalid(format!(
        "node {name} is alive and is not replaced: choose another --name, or first run `mesh leave` on it or \
         stop it"
    ))
}

fn elsewhere(view: &View) -> JoinRefusal {
    let voters = member::members(view).into_iter().filter(|member| member.role == Role::Voter);
    JoinRefusal::elsewhere(&voters.flat_map(|voter| voter.addresses).collect::<Vec<_>>())
}

fn words(refused: &Refused, request: &JoinRequest) -> JoinRefusal {
    match refused {
        Refused::UnknownToken => JoinRefusal::UnknownToken(request.token),
        Refused::WrongSecret => JoinRefusal::WrongSecret(request.token),
        Refused::Expired => JoinRefusal::ExpiredToken(request.token),
        Refused::Used(_) => JoinRefusal::UsedToken(request.token),
        Refused::NameTaken { name, holder } => JoinRefusal::NameTaken { name: name.clone(), holder: *holder },
        Refused::Removed(id) => JoinRefusal::Removed(*id),
        Refused::NoPodRange(_) | Refused::Address(_) | Refused::WorkerOnly(_) => {
            JoinRefusal::Invalid(refused.to_string())
        }
        Refused::NotReady => BUSY,
    }
}
