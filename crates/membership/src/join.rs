//! Handles join requests. On a voter, [`membership_core::admit`] makes the decision, and this module commits it. Other
//! members forward them.

mod admitter;
mod arrival;
mod audit;
mod ranges;

use std::time::Duration;

use futures::future::BoxFuture;
use membership_core::{Member, NodeId, Role, member};
use net_cluster::Endpoint;
use net_cluster::admit::{self, Arrival, Decision};
use net_cluster::wire::{JoinRejection, JoinRequest, JoinResponse, WIRE};
use node_base::audit::Auditor;
use node_base::handles::network::{peers, removed};
use node_base::handles::{ClusterKey, Members, Store};
use node_base::secrets::Secrets;
use store::View;
use supervisor::Mailbox;
use tracing::warn;

pub use self::admitter::Admitter;
pub use self::admitter::DEADLINE;
use self::admitter::{Admit, Attempt};
use crate::presence::{self, Presence};

/// Attempts before giving up when other voters' admissions keep winning the race.
const MAX_ATTEMPTS: usize = 16;

/// How long one request waits for the confirmation that a member that is being replaced is down. With the last probe, it
/// is shorter than the 15 s allowed for a decision.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(6);

/// Tells a joining node that the cluster is busy, and when to retry.
const BUSY: JoinRejection = JoinRejection::Busy { retry_after_ms: 500 };

/// Admits nodes on behalf of the cluster.
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Admission {
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub cluster_key: ClusterKey,
    pub auditor: Auditor,
    pub admitter: Mailbox<Admitter>,
}

impl net_cluster::Admission for Admission {
    fn admit(&self, request: JoinRequest, arrival: Arrival, entry: Option<NodeId>) -> BoxFuture<'_, Decision> {
        Box::pin(async move {
            match self.secrets().await {
                Ok(secrets) => {
                    let decision =
                        self.decide(&secrets, &request, &arrival, entry.unwrap_or(self.members.local_id)).await;
                    self.auditor.record(audit::action(&request, &arrival, &decision)).await;
                    decision
                }

                // A request that another member has forwarded has an `entry`. It is not forwarded again, so it cannot
                // loop.
                Err(rejection) if entry.is_none() => self.forward(request, &arrival).await.unwrap_or(Err(rejection)),
                Err(rejection) => Err(rejection),
            }
        })
    }
}

impl Admission {
    /// Passes a request to a voter, which the joining node may be unable to dial. Returns `None` if no voter responds.
    async fn forward(&self, request: JoinRequest, arrival: &Arrival) -> Option<Decision> {
        for voter in self.members.nearest_voters(&self.endpoint) {
            if let Some(decision) = admit::forward(&self.endpoint, voter, request.clone(), arrival).await {
                return Some(decision);
            }
        }
        None
    }

    /// Decides about a request that the joining node sent to the member `entry`. `arrival` describes that connection.
    /// Retries after a conflict with another write, and once a member that is to be replaced has proved to be down.
    async fn decide(&self, secrets: &Secrets, request: &JoinRequest, arrival: &Arrival, entry: NodeId) -> Decision {
        let mut replaceable = None;

        for _ in 0..MAX_ATTEMPTS {
            let admit = Admit { request: request.clone(), arrival: arrival.clone(), entry, replaceable };
            let attempt = self.admitter.request(admit).await.unwrap_or(Err(BUSY))?;

            match attempt {
                Attempt::Admitted(member) => return self.response(secrets, request, &member, false).await,
                Attempt::AlreadyMember(member) => return self.response(secrets, request, &member, true).await,
                Attempt::WouldReplace(old) => {
                    match presence::confirm(&self.members, &self.endpoint, old, CONFIRM_TIMEOUT).await {
                        Presence::Alive => return Err(holder_is_alive(&request.name)),
                        // The joining node repeats its request for a minute.
                        Presence::Unknown => return Err(BUSY),
                        Presence::Down => replaceable = Some(old),
                    }
                }
                Attempt::Conflict => {}
            }
        }
        Err(BUSY)
    }

    /// Decrypts the secrets that are needed to admit a node. On a member that is not a voter, the error redirects to
    /// the voters.
    async fn secrets(&self) -> Result<Secrets, JoinRejection> {
        let view = self.store.view().await.map_err(|_| BUSY)?;

        // A former voter still has the key, so check the role too.
        let votes = member::member(&view, self.members.local_id).is_some_and(|member| member.role == Role::Voter);
        let key = match self.cluster_key.get() {
            Some(key) if votes => key,
            _ => return Err(redirect_to_voters(&view)),
        };

        Secrets::open(&view, &key).map_err(|error| {
            warn!(%error, "cannot admit a node");
            BUSY
        })
    }

    /// Builds the response for an admitted `member`, with its certificate. `already` says that it was a member before
    /// this request.
    async fn response(&self, secrets: &Secrets, request: &JoinRequest, member: &Member, already: bool) -> Decision {
        let view = self.store.view().await.map_err(|_| BUSY)?;
        let feed = self.members.feed_of(&view).ok_or(BUSY)?;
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

        let non_default = feed.members.iter().filter(|member| !member.reachability.is_default());
        let reachabilities = non_default.map(|member| (member.id, member.reachability.clone())).collect();
        Ok((response, reachabilities))
    }
}

fn holder_is_alive(name: &str) -> JoinRejection {
    JoinRejection::Invalid(format!(
        "node {name} is alive and is not replaced: choose another --name, or first run `mesh leave` on it or \
         stop it"
    ))
}

fn redirect_to_voters(view: &View) -> JoinRejection {
    let voters = member::members(view).into_iter().filter(|member| member.role == Role::Voter);
    JoinRejection::redirect(&voters.flat_map(|voter| voter.addresses).collect::<Vec<_>>())
}
