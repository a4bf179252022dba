//! Compiles NetworkPolicies, pods and namespaces into rules for one node's pods, and into the address sets that those
//! rules refer to. Does no I/O. See <https://kubernetes.io/docs/concepts/services-networking/network-policies/>.
//!
//! Each node compiles the rules for its own pods. Rules refer to sets and never to pod addresses. Adding or removing a
//! pod therefore changes only its own [`Member`], and a policy changes only the rules of the pods that it selects.

pub mod cluster;
#[cfg(test)]
mod cluster_tests;
mod compiler;
mod evaluate;
mod node_services;
mod pod;
mod policy;
pub mod proxy;
mod rule;
#[cfg(test)]
mod tests;

pub use cluster::ClusterPolicy;
pub use compiler::{Change, ChangeKind, Compiler, Key};
pub use evaluate::{ConnectionPeer, Direction, Labels, PolicyVerdict, evaluate_connection};
pub use node_services::NodeServices;
pub use pod::{NamedPort, Pod, labels};
pub use policy::Policy;
pub use rule::{Action, ConnectionMatch, Member, Peer, Ports, Protocol, Rules, TierRule, TierRules};
