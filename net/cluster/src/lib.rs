//! Node-to-node networking: identity, encrypted endpoints, call authorization, gossip and TCP tunnelling.
//!
//! Connections between nodes use QUIC with mutual TLS. Other crates see only [`Channel`], [`Dial`] and [`Serve`], which
//! the simulator also implements. No other crate refers to quinn or chitchat.

mod accept;
pub mod admit;
mod base32;
pub mod ca;
pub mod callers;
pub mod calls;
pub mod channel;
pub mod cipher;
pub mod codec;
pub mod dial_back;
mod driver;
pub mod duplicate;
pub mod endpoint;
pub mod failover;
#[doc(hidden)]
pub mod fuzz;
pub mod gossip;
mod heartbeat;
pub mod hints;
pub mod host;
pub mod icmp;
pub mod id;
pub mod identity;
pub mod join;
pub mod key;
pub mod legacy_gossip;
mod limit;
pub mod liveness;
pub mod peers;
pub mod pipe;
pub mod pool;
pub mod router;
pub mod seal;
pub mod socket;
#[cfg(test)]
mod testing;
pub mod tls;
pub mod token;
pub mod transport;
pub mod window;
pub mod wire;

pub use admit::Admission;
pub use callers::allowed;
pub use channel::{Channel, ChannelError, Dial, DialError, Method, Protocol, Serve};
pub use endpoint::{Endpoint, EndpointConfig, EndpointError};
pub use gossip::Gossip;
pub use id::{Caller, NodeId, NodeIdError, Role};
pub use identity::{Identity, IdentityError};
pub use join::{JoinError, Joined, join};
pub use key::{KeyError, KeyFingerprint, KeyPairP256};
pub use liveness::Pace;
pub use peers::{Peer, PeerTable, Peers, RejectedPeer, Removed};
pub use pipe::{AcceptStream, PipeListener, PipeServer, PipeStream};
pub use pool::Traffic;
pub use router::Router;
pub use token::{Token, TokenError, TokenHash, TokenId, TokenSecret};
pub use transport::{BindError, bind};
