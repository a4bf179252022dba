//! What every part of a node is built from: its settings ([`config`]), its [`data_dir`], the cluster's [`secrets`] and
//! the shared [`handles`].
//!
//! This crate contains no actor, and imports none of the crates that do.

pub mod audit;
pub mod chaos;
pub mod config;
pub mod data_dir;
pub mod errors;
pub mod handles;
pub mod host_networks;
pub mod requests;
pub mod secrets;
