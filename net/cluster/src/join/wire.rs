//! The messages of the join protocol. **Stable wire format**: versions are only added, and tests keep a sample of each.
//!
//! A frame is one bincode-encoded enum whose variants are the versions, so the first byte distinguishes an unknown
//! version from garbage. The connection's ALPN gives the version of this exchange, and [`WireRange`] that of all other
//! messages.
//!
//! The request is followed by a frame with [`JoinDetails`], and the response by one with [`Barriers`]. Both are
//! JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use membership_core::ranges::host::HostNetwork;
use membership_core::reachability::Reachability;
use serde::{Deserialize, Serialize};

use crate::peers::{Peer, Removed};
use crate::rpc::codec::{self, Malformed};
use crate::rpc::{CallError, Encoding, Json, Then};
use crate::{KeyFingerprint, NodeId};
use join_token::{Token, TokenId, TokenSecret};

/// The wire versions that this binary supports: its own and the previous one.
pub const WIRE: WireRange = WireRange { oldest: 1, newest: 1 };

/// Maximum request size in bytes, for names, labels and a CSR. It is small because the sender is not authenticated.
pub(crate) const REQUEST_LIMIT: usize = 32 << 10;

/// Maximum response size in bytes. Each current or former member takes a few hundred.
pub(crate) const REPLY_LIMIT: usize = 4 << 20;

/// An inclusive range of supported wire versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRange {
    /// The oldest supported version.
    pub oldest: u16,
    /// The newest supported version.
    pub newest: u16,
}

impl WireRange {
    /// Returns the newest version in both ranges.
    pub fn agree(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        let oldest = self.oldest.max(other.oldest);
        (oldest <= newest).then_some(newest)
    }
}

impl fmt::Display for WireRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            write!(f, "{}", self.newest)
        } else {
            write!(f, "{} to {}", self.oldest, self.newest)
        }
    }
}

pub use membership_core::VoterPreference;

/// A machine's request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The wire versions that it supports.
    pub wire: WireRange,
    /// Its software version, for display.
    pub software: String,
    /// The join token's ID.
    pub token: TokenId,
    /// The token's secret.
    pub secret: TokenSecret,
    /// Its node ID.
    pub node: NodeId,
    /// The requested Node name.
    pub name: String,
    /// Whether to take over the name of a node that is gone (`mesh join --replace`).
    pub replace: bool,
    /// A DER CSR for the key used in the handshake.
    pub csr: Vec<u8>,
    /// Its control addresses, in order of preference. The server fills in unspecified addresses.
    pub addresses: Vec<SocketAddr>,
    /// Its API addresses, handled the same way.
    pub api_addresses: Vec<SocketAddr>,
    /// Failure domain (`topology.kubernetes.io/zone`), if any.
    pub zone: Option<String>,
    /// Whether the joining node wants to become a voter.
    pub voter: VoterPreference,
    /// Labels for its Node, including the region.
    pub labels: BTreeMap<String, String>,
    /// The cluster that its data directory already belongs to, if any.
    pub cluster: Option<String>,
}

impl JoinRequest {
    /// Creates a minimal request. The join client fills in the node ID and the CSR.
    pub fn new(token: &Token, name: &str, addresses: Vec<SocketAddr>) -> Self {
        Self {
            wire: WIRE,
            software: env!("CARGO_PKG_VERSION").into(),
            token: token.id,
            secret: token.secret.clone(),
            node: NodeId::default(),
            name: name.into(),
            replace: false,
            csr: Vec::new(),
            addresses,
            api_addresses: Vec::new(),
            zone: None,
            voter: VoterPreference::Auto,
            labels: BTreeMap::new(),
            cluster: None,
        }
    }
}

/// What a joining node knows about its own connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinDetails {
    /// The highest feature level that it supports.
    pub features: u32,
    /// The address that it dialed.
    pub dialed: SocketAddr,
    /// Its own address on that connection. If the member sees another, there is a NAT.
    pub source: Option<IpAddr>,
    /// The networks that its machine uses, which the cluster's ranges must not hide.
    #[serde(default)]
    pub networks: Vec<HostNetwork>,
}

/// How each member is connected, except those on a plain network. A new node needs this to reach a voter.
pub type Barriers = BTreeMap<NodeId, Reachability>;

/// The response to an accepted join request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinResponse {
    /// The negotiated wire version.
    pub wire: u16,
    /// Whether the node was already a member, in which case nothing changed.
    pub already: bool,
    /// The node's certificate in DER.
    pub certificate: Vec<u8>,
    /// The node CA's certificate in DER.
    pub authority: Vec<u8>,
    /// The API CA's certificate in DER.
    pub api_authority: Vec<u8>,
    /// The cluster ID.
    pub cluster: String,
    /// Incremented by `mesh recover` and `mesh restore`. Members of an older incarnation are rejected.
    pub incarnation: u64,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// All members, including the new node.
    pub members: Vec<Peer>,
    /// All former members.
    pub removed: Vec<Removed>,
}

/// Why a join request was rejected. The messages are shown to the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRejection {
    /// The token does not exist or was revoked.
    #[error("token {0} is unknown or was revoked: run `mesh token create` on a member for a new one")]
    UnknownToken(TokenId),
    /// The token's secret is wrong.
    #[error("token {0} has a wrong secret: paste the whole line that `mesh token create` printed")]
    WrongSecret(TokenId),
    /// The token has expired.
    #[error("token {0} has expired: run `mesh token create` on a member for a new one")]
    ExpiredToken(TokenId),
    /// The token was created with `--once` and has been used.
    #[error("token {0} is single-use and has been used: run `mesh token create` on a member for a new one")]
    UsedToken(TokenId),
    /// Another node already uses the name.
    #[error(
        "the name {name:?} belongs to node {holder}: choose another with --name, or take it over with --replace if that \
         node is gone"
    )]
    NameTaken {
        /// The requested name.
        name: String,
        /// The node that has it.
        holder: NodeId,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "this data directory belongs to cluster {theirs}, not to {ours}: leave that one with `mesh leave`, or choose \
         another directory with --data-dir"
    )]
    OtherCluster {
        /// The server's cluster.
        ours: String,
        /// The joining node's cluster.
        theirs: String,
    },
    /// The id or key was removed from the cluster.
    #[error(
        "node {0} was removed from this cluster permanently: to join as a new node and keep the volumes, \
         delete member.json in the data directory and add --replace"
    )]
    Removed(NodeId),
    /// The two sides have no wire version in common.
    #[error("this mesh uses wire version {theirs} and the cluster uses {ours}: install the release the cluster runs")]
    Version {
        /// The server's versions.
        ours: WireRange,
        /// The joining node's versions.
        theirs: WireRange,
    },
    /// The request is invalid. The message names the value.
    #[error("{0}")]
    Invalid(String),
    /// Too many nodes are joining, or there is no quorum. It is safe to retry.
    #[error("the cluster is busy; try again after {retry_after_ms} ms")]
    Busy {
        /// The retry delay in milliseconds.
        retry_after_ms: u32,
    },
}

/// The prefix of a non-voter's rejection, which is followed by the voters' addresses. **Never change it.** Clients
/// parse it to follow the redirect.
const REDIRECT_PREFIX: &str = "this node is no voter; join through one of ";

impl JoinRejection {
    /// Creates a rejection that redirects to the voters.
    pub fn redirect(voters: &[SocketAddr]) -> Self {
        let voters: Vec<_> = voters.iter().map(SocketAddr::to_string).collect();
        Self::Invalid(format!("{REDIRECT_PREFIX}{}", voters.join(", ")))
    }

    /// Returns the voters' addresses if this is a redirect.
    pub(crate) fn voters(&self) -> Option<Vec<SocketAddr>> {
        let Self::Invalid(message) = self else { return None };
        message.strip_prefix(REDIRECT_PREFIX)?.split(", ").map(|address| address.parse().ok()).collect()
    }
}

/// The versioned request frame.
#[derive(Serialize, Deserialize)]
enum RequestWire {
    V1(JoinRequest),
}

/// The versioned response frame.
#[derive(Serialize, Deserialize)]
enum ReplyWire {
    V1(Result<JoinResponse, JoinRejection>),
}

pub(crate) fn encode_request(request: JoinRequest) -> Vec<u8> {
    codec::encode(&RequestWire::V1(request))
}

pub(crate) fn decode_request(bytes: &[u8]) -> Result<JoinRequest, Malformed> {
    let RequestWire::V1(request) = codec::decode::<_, REQUEST_LIMIT>(bytes)?;
    Ok(request)
}

pub(crate) fn encode_reply(reply: Result<JoinResponse, JoinRejection>) -> Vec<u8> {
    codec::encode(&ReplyWire::V1(reply))
}

/// Decodes a reply, which is itself either a response or a rejection.
pub(crate) fn decode_reply(bytes: &[u8]) -> Result<Result<JoinResponse, JoinRejection>, Malformed> {
    let ReplyWire::V1(reply) = codec::decode::<_, REPLY_LIMIT>(bytes)?;
    Ok(reply)
}

/// The encoding of the request.
pub(crate) struct RequestFrame;

impl Encoding for RequestFrame {
    type Message = JoinRequest;
    const LIMIT: usize = REQUEST_LIMIT;

    fn encode(request: &JoinRequest) -> Result<Bytes, CallError> {
        Ok(encode_request(request.clone()).into())
    }

    fn decode(frame: Bytes) -> Result<JoinRequest, CallError> {
        decode_request(&frame).map_err(CallError::malformed)
    }
}

/// The encoding of the response.
pub(crate) struct ReplyFrame;

impl Encoding for ReplyFrame {
    type Message = Result<JoinResponse, JoinRejection>;
    const LIMIT: usize = REPLY_LIMIT;

    fn encode(reply: &Self::Message) -> Result<Bytes, CallError> {
        Ok(encode_reply(reply.clone()).into())
    }

    fn decode(frame: Bytes) -> Result<Self::Message, CallError> {
        decode_reply(&frame).map_err(CallError::malformed)
    }
}

/// The frames of a request: the request itself, and then `Details`.
pub(crate) type RequestFrames<Details> = Then<RequestFrame, Json<Details, REQUEST_LIMIT>>;

/// The frames of a response.
pub(crate) type ReplyFrames = Then<ReplyFrame, Json<Barriers, REPLY_LIMIT>>;

/// [`Peer`] and [`Removed`] encode a key fingerprint as its 32 bytes.
const _: () = assert!(size_of::<KeyFingerprint>() == 32);

#[cfg(test)]
mod tests;
