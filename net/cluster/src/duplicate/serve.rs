//! Responds to challenges for this node, and forwards those of other members.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::FORWARD_CHALLENGE;
use super::challenge::{self, CHALLENGE, Challenger, NonceFrame, Tag};
use crate::crypto::tls::Credentials;
use crate::endpoint::pool::Pool;
use crate::rpc::limit::PerKeyLimit;
use crate::rpc::{End, Handlers};
use crate::{Identity, KeyFingerprint, NodeId, PeerTable};

/// Maximum challenges of one member that are forwarded at once. Several copies may start together.
const FORWARDS_PER_MEMBER: usize = 8;

/// How long forwarding may take. No caller waits longer.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// An endpoint's part in finding duplicates, of its own node and of other members.
pub(crate) struct Detector {
    pub(super) id: NodeId,
    pub(super) key: KeyFingerprint,
    pub(super) credentials: Arc<Credentials>,
    pub(super) peers: Arc<PeerTable>,
    pub(super) challenger: Challenger,
    /// Held during a search, because the challenger recognizes only its latest nonce.
    pub(super) searching: tokio::sync::Mutex<()>,
    /// Weak, because the pool's socket owns the acceptor, which owns this detector.
    pool: OnceLock<Weak<Pool>>,
    forwards: Arc<PerKeyLimit<NodeId>>,
}

impl Detector {
    pub(crate) fn new(identity: &Identity, credentials: Arc<Credentials>, peers: Arc<PeerTable>) -> Self {
        Self {
            id: identity.id(),
            key: identity.fingerprint(),
            credentials,
            peers,
            challenger: Challenger::new(identity),
            searching: tokio::sync::Mutex::default(),
            pool: OnceLock::new(),
            forwards: PerKeyLimit::new(FORWARDS_PER_MEMBER),
        }
    }

    /// Sets the pool through which challenges are forwarded.
    pub(crate) fn set_pool(&self, pool: &Arc<Pool>) {
        self.pool.get_or_init(|| Arc::downgrade(pool));
    }

    pub(crate) fn register(self: &Arc<Self>, handlers: &Handlers) {
        handlers.stream(CHALLENGE, self.clone(), |detector, _, sender, receiver| async move {
            detector.respond((sender, receiver)).await;
            Ok(())
        });

        handlers.stream(FORWARD_CHALLENGE, self.clone(), |detector, caller, sender, receiver| async move {
            detector.forward(caller, (sender, receiver)).await;
            Ok(())
        });
    }

    /// Handles [`CHALLENGE`]. It always responds, because an empty stream counts as another holder.
    async fn respond(&self, (mut sender, mut receiver): End<Tag, NonceFrame>) {
        let nonce = receiver.receive().await.unwrap_or_default();
        let tag = self.challenger.respond(&nonce);
        let _ = sender.send(&Bytes::copy_from_slice(tag.as_ref())).await;
    }

    /// Handles [`FORWARD_CHALLENGE`]. The caller names no address, so it cannot aim this node at a
    /// third party.
    async fn forward(&self, caller: NodeId, (mut sender, mut receiver): End<Tag, NonceFrame>) {
        let Some(_permit) = self.forwards.take(caller) else { return };
        let Some(pool) = self.pool.get().and_then(Weak::upgrade) else { return };

        let exchange = async {
            let nonce = receiver.receive().await.ok()?;

            // A pooled connection may lead to the process that ran before the caller restarted.
            let connection = pool.connect_unpooled(caller).await?;
            let tag = challenge::send(&connection, CHALLENGE, &nonce).await.ok()?;
            sender.send(&tag).await.ok()
        };

        // After any failure the stream ends empty, which means that no holder was reached.
        let _ = timeout(FORWARD_TIMEOUT, exchange).await;
    }
}
