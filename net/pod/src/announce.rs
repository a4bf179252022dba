//! Layer 2 announcement of load balancer addresses. One live node answers ARP and neighbour discovery for each address,
//! on the link whose subnet contains it, so that machines outside the cluster can reach it. See RFC 826 and RFC 5227
//! (ARP) and RFC 4861 (neighbour discovery).
//!
//! The address is not assigned to any interface. If it were, the kernel would treat it as local and keep answering
//! while the data plane is down. Service NAT translates incoming packets before the routing decision. Each node
//! computes the owner of an address independently with [`assignments`].
//!
//! Subnets that are on no link are not supported. They would need a routing protocol (BGP) in place of [`Responder`].

mod election;
mod frames;
mod link;
mod responder;
#[cfg(test)]
mod tests;

pub use election::{Assignment, Candidate, ServiceAddress, assignments};
pub use link::Link;
pub use responder::{Assignments, Responder};
