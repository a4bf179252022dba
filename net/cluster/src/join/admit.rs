//! The server side of joining: enforces limits, checks proof of possession and passes the request to [`Admission`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::crypto::ca::csr_fingerprint;
use crate::join::wire::{self, Barriers, JoinDetails, JoinRejection, JoinRequest, JoinResponse, WIRE};
use crate::rpc::calls::FORWARD_JOIN;
use crate::{Channel, ChannelError, Dial, KeyFingerprint, NodeId, PeerTable, Protocol};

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
    /// Absent if the node runs an older release.
    pub details: Option<JoinDetails>,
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
    pub(crate) async fn handle(&self, mut channel: Channel, mut arrival: Arrival) {
        match receive_pair(&mut channel, wire::REQUEST_LIMIT).await {
            Ok(Some((frame, details))) => {
                arrival.details = details;
                self.respond(channel, &frame, arrival, None).await;
            }
            Ok(None) => {}
            Err(error) => warn!(from = %arrival.from, %error, "cannot read join request"),
        }
    }

    /// Handles [`FORWARD_JOIN`].
    pub(crate) async fn handle_forwarded(&self, mut channel: Channel, entry: NodeId) {
        if let Ok(Some((frame, Some(arrival)))) = receive_pair(&mut channel, wire::REQUEST_LIMIT).await {
            self.respond(channel, &frame, arrival, Some(entry)).await;
        }
    }

    async fn respond(&self, mut channel: Channel, frame: &[u8], arrival: Arrival, entry: Option<NodeId>) {
        let Arrival { key, from, .. } = arrival;
        let (reply, barriers) = match self.decide(frame, arrival, entry).await {
            Ok((response, barriers)) => (Ok(response), barriers),
            Err(rejection) => (Err(rejection), Barriers::new()),
        };

        match &reply {
            Ok(response) => info!(%from, %key, already = response.already, "node joined"),
            Err(rejection) => info!(%from, %key, reason = %rejection, "join request rejected"),
        }

        if let Err(error) = channel.send(&wire::encode_reply(reply)).await {
            warn!(%from, %error, "cannot send join response");
        }

        // An older release has closed the connection by now.
        let _ = finish_with(&mut channel, &barriers).await;
    }

    async fn decide(&self, frame: &[u8], arrival: Arrival, entry: Option<NodeId>) -> Decision {
        let key = arrival.key;
        let request = wire::decode_request(frame).map_err(|_| {
            JoinRejection::Invalid(
                "the join request is malformed; check whether the joining node runs another version of mesh".into(),
            )
        })?;

        check(&request, key)?;
        if self.table.load().is_removed(request.node, &key) {
            return Err(JoinRejection::Removed(request.node));
        }

        let busy = |_| JoinRejection::Busy { retry_after_ms: RETRY_AFTER_MS };
        let _permit = timeout(QUEUE_TIMEOUT, self.permits.acquire()).await.map_err(busy)?;
        timeout(DECISION_TIMEOUT, self.admission.admit(request, arrival, entry)).await.map_err(busy)?
    }
}

/// Passes a join request to a voter, which the joining node may be unable to reach. Returns `None` if the voter does
/// not respond, as one of an older release does not.
pub async fn forward(dial: &dyn Dial, voter: NodeId, request: JoinRequest, arrival: &Arrival) -> Option<Decision> {
    let mut channel = dial.open(voter, Protocol::Rpc, FORWARD_JOIN).await.ok()?;
    channel.send(&wire::encode_request(request)).await.ok()?;
    finish_with(&mut channel, arrival).await.ok()?;

    let (frame, barriers) = receive_pair(&mut channel, wire::REPLY_LIMIT).await.ok()??;
    let reply = wire::decode_reply(&frame).ok()?;
    Some(reply.map(|response| (response, barriers.unwrap_or_default())))
}

/// Sends the JSON frame that follows a request or response, and ends the stream.
pub(crate) async fn finish_with(channel: &mut Channel, details: &impl Serialize) -> Result<(), ChannelError> {
    channel.send(&serde_json::to_vec(details).unwrap_or_default()).await?;
    channel.finish().await
}

/// Receives a request or response, and the JSON frame after it if there is a valid one.
pub(crate) async fn receive_pair<T: DeserializeOwned>(
    channel: &mut Channel,
    limit: usize,
) -> Result<Option<(Bytes, Option<T>)>, ChannelError> {
    let Some(first) = channel.receive_within(limit).await? else { return Ok(None) };
    let second = channel.receive_within(limit).await?;
    let details = second.and_then(|json| serde_json::from_slice(&json).ok());
    Ok(Some((first, details)))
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
