//! Services in the kernel: from Services and EndpointSlices to one nftables table, change by change.
//!
//! [`Table`] is pure: it holds what is wanted and returns each change as a [`Batch`]. [`Proxy`] has [`Nft`] carry them out. Choice of
//! endpoints: [`choose`]. A front (address, protocol, port) costs one element that names the chain and one
//! per endpoint; a change of one Service touches its own elements only, and a packet costs one lookup.
//!
//! IPv6 clients stick by a hash of their address, not for a time. Left out: node ports of loopback addresses.

pub(crate) mod batch;
pub(crate) mod chain;
pub mod choose;
pub mod conntrack;
pub mod frontend;
mod generation;
mod host_ports;
pub(crate) mod listing;
pub mod nft;
pub mod objects;
mod pools;
pub(crate) mod program;
mod proxy;
pub(crate) mod skeleton;
mod table;
#[cfg(test)]
pub(crate) mod tests;
pub mod ways;

pub use batch::{Batch, Withdrawn};
pub use choose::Topology;
pub use frontend::{Family, Frontend, GATEWAY_PORT};
pub use host_ports::{HostPort, HostPorts};
pub use nft::{Installed, Nft, NftError};
pub use objects::{ObjectKey, Protocol, Service, Slice, Unreadable};
pub use pools::Pools;
pub use proxy::Proxy;
pub use skeleton::{Facts, PROXY_MARK};
pub use table::Table;
