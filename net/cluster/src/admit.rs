//! The server side of joining: enforces limits, checks proof of possession and passes the request to [`Admission`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::ca::csr_fingerprint;
use crate::wire::{self, JoinRejection, JoinRequest, JoinResponse, WIRE};
use crate::{Channel, KeyFingerprint, PeerTable};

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

/// Decides which nodes may join and adds them to the replicated membership.
pub trait Admission: Send + Sync + 'static {
    /// Accepts or rejects a join request. The handshake and the CSR have proven possession of `key`. `from` is the
    /// source address.
    ///
    /// If the key already belongs to a member, the earlier response is repeated regardless of the token. The first
    /// response may have been lost after it consumed a single-use token.
    fn admit(
        &self,
        request: JoinRequest,
        key: KeyFingerprint,
        from: SocketAddr,
    ) -> BoxFuture<'_, Result<JoinResponse, JoinRejection>>;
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
    pub(crate) async fn handle(&self, mut channel: Channel, key: KeyFingerprint, from: SocketAddr) {
        let frame = match channel.receive_within(wire::REQUEST_LIMIT).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(error) => return warn!(%from, %error, "cannot read join request"),
        };
        let reply = self.decide(&frame, key, from).await;
        match &reply {
            Ok(response) => info!(%from, %key, already = response.already, "node joined"),
            Err(refusal) => info!(%from, %key, reason = %refusal, "join request rejected"),
        }
        if let Err(error) = channel.send(&wire::encode_reply(reply)).await {
            warn!(%from, %error, "cannot send join response");
        }
        let _ = channel.finish().await;
    }

    async fn decide(&self, frame: &[u8], key: KeyFingerprint, from: SocketAddr) -> Result<JoinResponse, JoinRejection> {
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
        timeout(DECISION_TIMEOUT, self.admission.admit(request, key, from)).await.map_err(busy)?
    }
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
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let part =
        |part: &str| !part.is_empty() && !part.starts_with('-') && !part.ends_with('-') && part.bytes().all(inner);
    name.len() <= NAME_LIMIT && name.split('.').all(part)
}
