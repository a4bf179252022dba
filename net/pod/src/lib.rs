//! Pod networking: IPAM and veth pairs, the encrypted overlay, Services, network policies and load balancer
//! announcements.
//!
//! [`dataplane`] is the protocol between a node's control process and its data plane. The data plane runs all of the
//! above except IPAM and veth setup ([`pod`]).

pub mod announce;
pub mod cleanup;
pub mod dataplane;
pub mod forwarding;
#[doc(hidden)]
pub mod fuzz;
pub mod host_check;
pub mod host_networks;
pub mod interface;
mod netlink;
mod netns;
pub mod overlay;
pub mod pod;
pub mod policies;
pub mod ruleset;
pub mod services;
pub mod suspend;
#[cfg(test)]
mod testing;

pub use overlay::{Overlay, OverlayConfig, OverlayError, OverlayPeer, PathState};
pub use pod::{Attachment, PodNetwork, PodNetworkConfig, PodNetworkError};
