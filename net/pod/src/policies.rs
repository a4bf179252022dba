//! Network policies in the kernel: from the rules of this node's pods to one nftables table, change by change.
//!
//! [`Table`] is pure: it holds what is wanted and returns each change as a [`Batch`]. [`Enforcer`] has `nft` carry them out. A packet of
//! a running connection costs one look at it; the first one costs a lookup of the pod's address, which names its chain, and
//! the chain names sets. So a pod that comes or goes changes elements, and no chain.
//!
//! Both ends enforce: what a pod sends is judged on its node, what it receives as well. There is no table while there are no policies.
//! While there are, a pod that is not known yet is neither heard nor reached.

mod batch;
mod chain;
mod claims;
mod enforcer;
mod objects;
mod skeleton;
mod table;
#[cfg(test)]
mod tests;

pub use batch::Batch;
pub use enforcer::Enforcer;
pub use objects::{Action, Allowed, Member, Peer, PodRules, Ports, Ruled, Rulings};
pub use table::Table;
