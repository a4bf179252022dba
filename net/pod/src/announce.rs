//! Addresses of load balancers on the links whose subnets hold them: one live node answers for each, so that machines beside the cluster
//! find it. Main types: [`Responder`], [`Link`]. Spec: RFC 826 and 5227 (ARP), RFC 4861 (neighbour discovery).
//!
//! No node has such an address: the kernel would answer for it although the data plane is dead, and take it for its own. The packets
//! that come are translated by [`crate::services`] before anybody asks whose they are. Who answers is `choose`'s, which every node
//! decides alone. Left out: subnets that no link has; whoever routes those (BGP) would take the place of [`Responder`].

mod choose;
mod frames;
mod link;
mod responder;
#[cfg(test)]
mod tests;

pub use choose::{Duty, Rival, Wanted, duties};
pub use link::Link;
pub use responder::{Duties, Responder};
