//! The server side of joining: enforces limits, checks proof of possession and passes the request to [`Admission`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use membership_core::features;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::crypto::ca::csr_fingerprint;
use crate::join::wire::{
    Barriers, JoinDetails, JoinRejection, JoinRequest, JoinResponse, ReplyFrames, RequestFrame, RequestFrames, WIRE,
};
use crate::outdated::{self, RELEASE};
use crate::rpc::{CallError, Encoding, End, Receiver, Sender, Then};
use crate::{Channel, Dial, KeyFingerprint, NodeId, PeerTable, declare_calls};

/// Maximum concurrent join decisions. Each makes a few writes to the store. Other requests queue.
const JOINS: usize = 32;

/// How long a request may queue before the joining node is told to retry.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);

/// A decision takes a few writes, which never complete without a quorum.
const DECISION_TIMEOUT: Duration = Duration::from_secs(15);

/// Retry delay sent to the joining node, which adds jitter.
const RETRY_AFTER_MS: u32 = 500;

/// Maximum length of a Node name, which is a DNS subdomain (RFC 1123) as in Kubernetes.
const NAME_LIMIT: usize = 253;

/// Maximum addresses per node. Allows several per IP family and network.
const ADDRESSES_LIMIT: usize = 16;

/// Maximum labels per node.
const LABELS_LIMIT: usize = 64;

declare_calls! {
    /// Passes a join request that the caller received to a voter.
    pub(crate) FORWARD_JOIN = Rpc 0x01d for Members: RequestFrames<Arrival> => ReplyFrames;
}

/// How a join request arrived. A member that forwards the request sends this along as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Arrival {
    /// The joining node's key. Its CSR proves possession.
    pub key: KeyFingerprint,
    /// The source address.
    pub from: SocketAddr,
    /// Whether the node had to use TCP.
    pub over_tcp: bool,
    /// What the node reported about itself.
    pub details: JoinDetails,
}

/// The decision about a join request.
pub type Decision = Result<(JoinResponse, Barriers), JoinRejection>;

/// Decides which nodes may join and adds them to the replicated membership.
pub trait Admission: Send + Sync + 'static {
    /// Accepts or rejects a join request. `entry` is the member that forwarded it, if it did not arrive here.
    ///
    /// If the key already belongs to a member, the earlier response is repeated regardless of the token. The first
    /// response may have been lost after it consumed a single-use token.
    fn admit(&self, request: JoinRequest, arrival: Arrival, entry: Option<NodeId>) -> BoxFuture<'_, Decision>;
}

/// Limits the number of concurrent calls to [`Admission`].
pub(crate) struct Gate {
    admission: Arc<dyn Admission>,
    table: Arc<PeerTable>,
    permits: Semaphore,
}

impl Gate {
    pub(crate) fn new(admission: Arc<dyn Admission>, table: Arc<PeerTable>) -> Self {
        Self { admission, table, permits: Semaphore::new(JOINS) }
    }

    /// Reads one request and sends the response.
    pub(crate) async fn handle(&self, channel: Channel, key: KeyFingerprint, from: SocketAddr, over_tcp: bool) {
        let (sender, receiver): End<ReplyFrames, RequestFrames<JoinDetails>> = channel.typed();

        let decision = match receive_request(receiver).await {
            Ok((request, details)) => self.decide(request, Arrival { key, from, over_tcp, details }, None).await,
            // Release 0.1.0 sends no details.
            Err(CallError::Closed) => Err(outdated_joiner()),
            Err(CallError::Malformed(_)) => Err(JoinRejection::Invalid(
                "the join request is malformed; check whether the joining node runs another version of mesh".into(),
            )),
            Err(error) => return warn!(%from, %error, "cannot read join request"),
        };
        send_decision(sender, key, from, decision).await;
    }

    /// Handles [`FORWARD_JOIN`].
    pub(crate) async fn handle_forwarded(
        &self,
        (sender, receiver): End<ReplyFrames, RequestFrames<Arrival>>,
        entry: NodeId,
    ) {
        let Ok((request, arrival)) = receive_request(receiver).await else { return };

        let Arrival { key, from, .. } = arrival;
        send_decision(sender, key, from, self.decide(request, arrival, Some(entry)).await).await;
    }

    /// Validates a request and passes it to [`Admission`]. A timeout in the queue or in the decision tells the node to
    /// retry.
    async fn decide(&self, request: JoinRequest, arrival: Arrival, entry: Option<NodeId>) -> Decision {
        if arrival.details.features < features::OLDEST_PEER {
            return Err(outdated_joiner());
        }

        let key = arrival.key;
        check(&request, key)?;
        if self.table.load().is_removed(request.node, &key) {
            return Err(JoinRejection::Removed(request.node));
        }

        let busy = |_| JoinRejection::Busy { retry_after_ms: RETRY_AFTER_MS };
        let _permit = timeout(QUEUE_TIMEOUT, self.permits.acquire()).await.map_err(busy)?;
        timeout(DECISION_TIMEOUT, self.admission.admit(request, arrival, entry)).await.map_err(busy)?
    }
}

async fn receive_request<Details: Encoding>(
    receiver: Receiver<Then<RequestFrame, Details>>,
) -> Result<(JoinRequest, Details::Message), CallError> {
    let (request, mut receiver) = receiver.receive().await?;
    Ok((request, receiver.receive().await?))
}

async fn send_decision(sender: Sender<ReplyFrames>, key: KeyFingerprint, from: SocketAddr, decision: Decision) {
    let (reply, barriers) = match decision {
        Ok((response, barriers)) => (Ok(response), barriers),
        Err(rejection) => (Err(rejection), Barriers::new()),
    };

    match &reply {
        Ok(response) => info!(%from, %key, already = response.already, "node joined"),
        Err(rejection) => info!(%from, %key, reason = %rejection, "join request rejected"),
    }

    let send = async { sender.send(&reply).await?.send(&barriers).await };
    if let Err(error) = send.await {
        warn!(%from, %error, "cannot send join response");
    }
}

/// Returns the rejection for a node whose release is too old. It uses [`JoinRejection::Invalid`], because old releases
/// print that variant's text and could not decode a new variant.
fn outdated_joiner() -> JoinRejection {
    let cause = outdated::cause("the joining node");
    JoinRejection::Invalid(format!("{cause}: install {RELEASE} on it, and run the same command again"))
}

/// Passes a join request to a voter, which the joining node may be unable to reach. Returns `None` if the voter does
/// not respond.
pub async fn forward(dial: &dyn Dial, voter: NodeId, request: JoinRequest, arrival: &Arrival) -> Option<Decision> {
    let stream = FORWARD_JOIN.open(dial, voter).await.ok()?;
    exchange(stream, &request, arrival).await.ok()
}

/// Sends a request with its details, and returns the decision. An error means that the exchange failed, whereas a
/// rejection is a [`Decision`].
pub(crate) async fn exchange<Details: Encoding>(
    (sender, receiver): End<Then<RequestFrame, Details>, ReplyFrames>,
    request: &JoinRequest,
    details: &Details::Message,
) -> Result<Decision, CallError> {
    sender.send(request).await?.send(details).await?;

    let (reply, mut receiver) = receiver.receive().await?;
    let barriers = receiver.receive().await?;
    Ok(reply.map(|response| (response, barriers)))
}

/// Runs the checks that do not depend on cluster state.
pub(crate) fn check(request: &JoinRequest, key: KeyFingerprint) -> Result<(), JoinRejection> {
    let invalid = |text: String| Err(JoinRejection::Invalid(text));

    if WIRE.agree(request.wire).is_none() {
        return Err(JoinRejection::Version { ours: WIRE, theirs: request.wire });
    }
    if csr_fingerprint(&request.csr) != Some(key) {
        return invalid("the certificate request does not match the key used in the handshake".into());
    }

    if !is_node_name(&request.name) {
        let shown: String = request.name.chars().take(NAME_LIMIT).collect();
        return invalid(format!(
            "invalid node name {shown:?}: use at most {NAME_LIMIT} lower case letters, digits, '-' and '.', \
             and set the name with --name"
        ));
    }

    if request.addresses.is_empty() || request.addresses.len() > ADDRESSES_LIMIT {
        return invalid(format!("got {} addresses, expected 1 to {ADDRESSES_LIMIT}", request.addresses.len()));
    }
    if request.labels.len() > LABELS_LIMIT {
        return invalid(format!("got {} labels, the limit is {LABELS_LIMIT}", request.labels.len()));
    }
    Ok(())
}

/// Returns whether `name` is a DNS subdomain (RFC 1123): labels of letters, digits and inner hyphens.
fn is_node_name(name: &str) -> bool {
    name.len() <= NAME_LIMIT && name.split('.').all(is_dns_label)
}

fn is_dns_label(label: &str) -> bool {
    if label.is_empty() || label.starts_with('-') || label.ends_with('-') {
        return false;
    }
    label.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}
