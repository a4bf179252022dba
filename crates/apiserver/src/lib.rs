//! The Kubernetes API server, over any [`store::Storage`]. All kinds share one generic request path behind HTTPS.
//!
//! A request is parsed, authenticated, routed and authorized, then handled according to its verb and rendered in the
//! negotiated format. A write is prepared against a snapshot and committed with preconditions on everything it read.

mod admin;
pub mod admission;
pub mod aggregation;
mod audit;
pub mod authorizer;
pub mod bootstrap;
pub mod client;
pub mod config;
mod controllers;
pub mod conversion;
pub mod credentials;
mod dashboard_sign_in;
pub mod discovery;
mod egress;
pub mod filters;
pub mod flow_control;
pub mod handler;
pub mod http;
mod identity;
mod images;
pub mod monitoring;
pub mod node_client;
pub mod request;
mod resource_metrics;
pub mod response;
mod router;
pub mod saved_nodes;
pub mod server;
pub mod service_allocation;
pub mod state;
pub mod streams;
pub mod verbs;

pub use api_common::{object, status, version};
pub use audit::action::AuditAction;
pub use client::Client;
pub use config::{Config, ConfigError};
pub use credentials::secrets::{FrontProxy, Secrets, SniCertificate};
pub use server::{ApiServer, StartError};
pub use status::ApiError;
pub use verbs::eviction::VOLUME_MOVE_FINALIZER;
