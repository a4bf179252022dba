//! The Kubernetes API over any [`store::Storage`]: HTTPS in front, one generic path for every kind behind it.
//!
//! A request's way: [`http`] takes the bytes, [`serve`] finds out who asks for what, [`pipeline`] authorizes and
//! answers ([`verbs`]), [`render`] writes the answer. Writers decide on a snapshot and commit with guards ([`commit`]).
//!

pub mod admission;
pub mod aggregation;
pub mod authorizer;
pub mod bootstrap;
pub mod client;
pub mod config;
mod controllers;
pub mod conversion;
pub mod credentials;
mod dashboard;
pub mod discovery;
mod egress;
pub mod filters;
pub mod flow_control;
pub mod handler;
pub mod http;
pub mod monitoring;
pub mod node_client;
pub mod request;
mod resource_metrics;
pub mod response;
mod router;
pub mod server;
pub mod service_allocation;
pub mod state;
pub mod streams;
pub mod verbs;

pub use api_common::{object, status, version};
pub use client::Client;
pub use config::{Config, ConfigError};
pub use credentials::secrets::{FrontProxy, Named, Secrets};
pub use server::{ApiServer, StartError};
pub use status::ApiError;
