//! The Kubernetes API over any [`store::Storage`]: HTTPS in front, one generic path for every kind behind it.
//!
//! A request's way: [`http`] takes the bytes, [`serve`] finds out who asks for what, [`pipeline`] authorizes and
//! answers ([`verbs`]), [`render`] writes the answer. Writers decide on a snapshot and commit with guards ([`commit`]).
//!

pub mod admission;
pub mod aggregation;
pub mod allocate;
pub mod authn;
pub mod authz;
pub mod bootstrap;
pub mod cache;
pub mod client;
pub mod commit;
pub mod config;
pub mod conversion;
pub mod decode;
pub mod documents;
pub mod flow;
pub mod health;
pub mod http;
mod lifecycle;
mod matching;
pub mod metrics;
pub mod object;
pub mod options;
mod outside;
pub mod ownership;
pub mod page;
pub mod pipeline;
pub mod policies;
pub mod records;
pub mod render;
pub mod reviews;
pub mod route;
pub mod secrets;
pub mod select;
pub mod serve;
pub mod served;
pub mod server;
pub mod state;
pub mod status;
pub mod streams;
pub mod token_request;
pub mod tokens;
pub mod trust;
mod ui;
mod usage;
pub mod verbs;
pub mod version;
pub mod webhooks;

pub use client::Client;
pub use config::{Config, ConfigError};
pub use secrets::{FrontProxy, Named, Secrets};
pub use server::{ApiServer, StartError};
pub use status::ApiError;
