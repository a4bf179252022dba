//! The actors that every node runs, and the code that starts them.
//!
//! The six parts of the design are [`store`], [`scheduler`], [`controllers`], [`kubelet`], [`proxy`] and `dns`. With
//! [`membership`] and the [`api`], they run in two processes: the control process ([`node`]) and the data plane
//! ([`dataplane`]). Their supervision trees are in `node/tree.rs` and `dataplane/actors.rs`. The trees also start the
//! actors of supporting crates such as `pki`, `health` and `volume-manager`. Each actor is built from only the
//! [`node_base::handles`] that it needs.

pub mod api;
pub mod boot;
mod component_metrics;
pub mod controllers;
pub mod dataplane;
mod dns;
pub mod kubelet;
pub mod membership;
pub mod node;
pub mod proxy;
pub mod scheduler;
pub mod store;

pub use consensus::{MembershipError, Status as RaftStatus};
pub use node_base::config::Config;

pub use self::node::{Node, Origin, StartError, StartMode};
