//! The Service proxy: incrementally translates Services and EndpointSlices into one nftables table.
//!
//! [`Table`] holds the desired state, does no I/O and returns each change as a [`Batch`]. [`Proxy`] applies batches
//! with [`Nft`]. A frontend (address, protocol, port) costs one map element for its chain and one per endpoint. A
//! change to a Service touches only its own elements, and a packet costs one lookup.
//!
//! Session affinity for IPv6 clients uses a hash of the address and has no timeout.

pub(crate) mod batch;
pub(crate) mod chain;
pub mod choose;
pub mod conntrack;
mod dns;
pub(crate) mod docker;
mod forwards;
pub mod frontend;
pub(crate) mod frontend_state;
mod host_ports;
pub mod host_routes;
pub(crate) mod listing;
mod loopback;
pub mod nft;
pub mod objects;
mod pools;
mod private_only;
mod proxy;
pub(crate) mod skeleton;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub use batch::{Batch, Withdrawn};
pub use choose::Topology;
pub use dns::DNS_PORT;
pub use forwards::Forwards;
pub use frontend::{Family, Frontend, GATEWAY_PORT};
pub use host_ports::{HostPort, HostPorts};
pub use nft::{Installed, Nft, NftError};
pub use objects::{ObjectKey, ObjectParseError, Protocol, Service, Slice};
pub use pools::Pools;
pub use private_only::PrivateOnly;
pub use proxy::Proxy;
pub use skeleton::{NodeNetwork, PROXY_MARK};
pub use table::Table;
