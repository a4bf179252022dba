//! Node-to-node networking: identity, encrypted endpoints, call authorization, gossip and TCP tunnelling.
//!
//! Connections between nodes use QUIC with mutual TLS. Other crates make the typed calls of [`rpc`] through [`Dial`],
//! which the simulator also implements. No other crate refers to quinn or chitchat.

mod crypto;
pub mod duplicate;
pub mod endpoint;
#[doc(hidden)]
pub mod fuzz;
pub mod gossip;
pub mod hints;
pub mod id;
pub mod join;
pub mod liveness;
mod os;
pub mod outdated;
pub mod peers;
pub mod router;
pub mod rpc;
#[cfg(test)]
mod testing;

pub use crypto::identity::{Identity, IdentityError};
pub use crypto::key::{KeyError, KeyFingerprint, KeyPairP256};
pub use crypto::{ca, cipher, identity, key, seal, tls, window};
pub use endpoint::pool::Traffic;
pub use endpoint::transport::{BindError, bind};
pub use endpoint::{Endpoint, EndpointConfig, EndpointError};
pub use endpoint::{dial_back, pool, transport};
pub use gossip::Gossip;
pub use id::{Caller, NodeId, NodeIdError, Role};
pub use join::admit::Admission;
pub use join::{JoinError, Joined, join};
pub use join::{admit, wire};
pub use join_token::{BootstrapToken, CaHash, Token, TokenError, TokenHash, TokenId, TokenSecret};
pub use liveness::Pace;
pub use os::{host, icmp, socket};
pub use peers::{Peer, PeerTable, Peers, RejectedPeer, Removed};
pub use router::Router;
pub use rpc::channel::{Channel, ChannelError, Dial, DialError, Method, Protocol};
pub use rpc::pipe::{AcceptStream, PipeListener, PipeServer, PipeStream};
pub use rpc::{callers, channel, codec, failover, pipe};
