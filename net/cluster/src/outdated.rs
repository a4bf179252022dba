//! Members whose release is too old to work with this one, because an upgrade skipped a release.
//!
//! A release is recognized by the ALPN ID that it selects in a handshake. The handshake proves the member's key, so no
//! other machine can make it look outdated. A low recorded feature level is only a reason to check: the level is also
//! low after all members were stopped and upgraded at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig};
use tracing::error;

use crate::crypto::tls::{self, Credentials, Expect, TlsError};
use crate::endpoint::transport;
use crate::{KeyFingerprint, NodeId, Peer, PeerTable, Protocol, Role};

/// The releases that this one rejects, for messages.
pub const OUTDATED_RELEASES: &str = "0.3.0 or earlier";

/// The oldest release that works with this one.
pub const PREVIOUS_RELEASE: &str = "0.4.0";

/// This release.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The ALPN ID that a supported release selects from [`PROBE_ALPN`].
const SUPPORTED_ALPN: &[u8] = b"mesh/pipe/2";

/// The ALPN IDs that tell releases apart. A server selects the first of its own IDs that is offered. Release 0.3.0 was
/// the last to serve the first one, and earlier releases serve only the last one.
const PROBE_ALPN: [&[u8]; 3] = [b"mesh/gossip/2", SUPPORTED_ALPN, b"mesh/rpc/1"];

/// Returns the configuration of a handshake for [`is_supported`].
pub(crate) fn probe_config(
    credentials: Arc<Credentials>,
    key: KeyFingerprint,
) -> Result<quinn::ClientConfig, TlsError> {
    let mut crypto = tls::client_over_tcp(credentials, Protocol::Pipe, Expect::Key(key))?;
    crypto.alpn_protocols = PROBE_ALPN.map(Vec::from).into();

    let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(crypto).map_err(TlsError::new)?));
    config.transport_config(transport::dialing());
    Ok(config)
}

/// Returns whether the server of a connection with [`probe_config`] runs a release that works with this one.
pub(crate) fn is_supported(probe: &quinn::Connection) -> bool {
    let selected = probe.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok()?.protocol);
    selected.is_some_and(|selected| selected == SUPPORTED_ALPN)
}

/// Says what is wrong with an outdated node.
pub fn cause(node: &str) -> String {
    format!("{node} runs mesh {OUTDATED_RELEASES}, which does not work with {RELEASE}")
}

/// Returns the next step for an outdated member.
pub fn suggested_fix(name: &str) -> String {
    format!(
        "upgrade {name} to {PREVIOUS_RELEASE} and keep its data directory; upgrades must not skip a release (see \
         docs/operate/upgrade.md)"
    )
}

/// The members that were outdated at their last [`crate::Endpoint::check_release`].
#[derive(Debug)]
pub struct OutdatedMembers {
    local_id: NodeId,
    table: Arc<PeerTable>,
    members: Mutex<BTreeSet<NodeId>>,
}

impl OutdatedMembers {
    pub(crate) fn new(local_id: NodeId, table: Arc<PeerTable>) -> Self {
        Self { local_id, table, members: Mutex::default() }
    }

    /// Returns the members that are known to be outdated.
    pub fn current(&self) -> BTreeSet<NodeId> {
        let mut members = self.members.lock();
        members.retain(|id| self.is_watched(*id));
        members.clone()
    }

    /// Returns whether this node checks a member's release. Two non-voters leave that to the voters, so that the number
    /// of handshakes does not grow with the square of the cluster's size.
    pub fn is_watched(&self, member: NodeId) -> bool {
        let peers = self.table.load();
        let is_voter = |id| peers.get(id).is_some_and(|peer| peer.role == Role::Voter);

        member != self.local_id && peers.get(member).is_some() && (is_voter(self.local_id) || is_voter(member))
    }

    /// Records an outdated member, and logs it once.
    pub(crate) fn insert(&self, peer: &Peer) {
        if self.members.lock().insert(peer.id) {
            error!(member = %peer.id, "{}: {}", cause(&peer.name), suggested_fix(&peer.name));
        }
    }

    /// Records that a member runs a supported release.
    pub(crate) fn remove(&self, member: NodeId) {
        self.members.lock().remove(&member);
    }
}

#[cfg(test)]
mod tests;
