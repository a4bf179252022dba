//! Enforces network policies by incrementally translating the rules of this node's pods into one nftables table.
//!
//! [`Table`] holds the desired state, does no I/O and returns each change as a [`Batch`]. [`Enforcer`] applies batches
//! with `nft`. A packet of an established connection costs one conntrack check. The first packet costs a map lookup
//! from the pod's address to its chain, and the chain refers to sets. Adding or removing a pod therefore changes only
//! set elements.
//!
//! Egress is enforced on the sender's node and ingress on the receiver's. The table exists only while there are
//! policies. While it exists, all traffic of a pod that is not yet known is dropped.

mod batch;
mod chain;
mod enforcer;
mod objects;
mod ref_counts;
pub(crate) mod skeleton;
mod table;
#[cfg(test)]
mod tests;

pub use batch::Batch;
pub use enforcer::Enforcer;
pub use objects::{Action, ConnectionMatch, Member, Peer, PodRules, Ports, TierRule, TierRules};
pub use table::Table;
