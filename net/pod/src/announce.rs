//! Layer 2 announcement of load balancer addresses. One live node answers ARP and neighbour discovery for each address,
//! on the link whose subnet contains it, so that machines outside the cluster can reach it. See RFC 826 and RFC 5227
//! (ARP) and RFC 4861 (neighbour discovery).
//!
//! The address is not assigned to any interface. If it were, the kernel would treat it as local and keep answering
//! while the data plane is down. Service NAT translates incoming packets before the routing decision. Each node
//! computes the owner of an address independently with [`assignments`]. While nodes cannot reach each other, they
//! settle it on the link (ADR 156).
//!
//! Subnets that are on no link are not supported. They would need a routing protocol (BGP) in place of [`Responder`].

mod claim;
mod election;
pub(crate) mod frames;
mod link;
mod responder;
pub(crate) mod strays;
#[cfg(test)]
mod tests;

pub use claim::Claim;
pub use election::{Assignment, Candidate, Contact, Duties, ServiceAddress, assignments};
pub use link::Link;
pub use responder::{Assignments, HeldAddresses, Responder};
pub use strays::{StrayForwarder, next_hops, own_next_hops};
