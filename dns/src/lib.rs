//! Cluster DNS: the records of Services and pods ([`zone`]), and a server that answers for them and forwards other
//! queries ([`server`]). See <https://github.com/kubernetes/dns/blob/master/docs/specification.md>.
//!
//! The caller starts a [`Server`] with its listen addresses and feeds object changes to its [`SharedZone`]. Only the
//! wire format comes from a library (`hickory-proto`), because a server that runs on every node must bound its own
//! memory and connections.

pub mod custom;
pub mod metrics;
pub mod server;
pub mod zone;

pub use custom::Custom;
pub use metrics::Metrics;
pub use server::{Server, ServerConfig, SharedZone, StartError, Upstream};
pub use zone::{Change, Object, Zone};
