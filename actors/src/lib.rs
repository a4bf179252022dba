//! The actors that every node runs, and the code that starts them.
//!
//! The six parts of the design are [`store`], [`scheduler`], [`controllers`], [`kubelet`], [`proxy`] and `dns`. They run
//! in two processes: the control process ([`node`]) and the data plane ([`dataplane`]). Their supervision trees are in
//! `node/tree.rs` and `dataplane/actors.rs`. Each actor is built from only the [`handles`] that it needs.

pub mod api;
pub mod applications;
pub mod audit;
pub mod boot;
mod build_id;
pub mod chaos;
mod component_metrics;
pub mod config;
pub mod controllers;
pub mod data_dir;
pub mod dataplane;
mod dns;
mod errors;
pub mod handles;
pub mod health;
mod host_networks;
mod images;
pub mod kubelet;
pub mod lint;
pub mod manifests;
pub mod membership;
pub mod monitoring;
pub mod node;
pub mod pki;
pub mod proxy;
mod requests;
pub mod scheduler;
mod secure_serving;
pub mod store;
mod store_lifecycle;
pub mod volumes;

pub use config::Config;
pub use consensus::{MembershipError, Status as RaftStatus};
pub use node::{Node, Origin, StartError, StartMode};
