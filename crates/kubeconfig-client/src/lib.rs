//! An API client that reads its server and credentials from a kubeconfig, as kubectl does. See
//! <https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/>.
//!
//! Impersonation, passwords, auth providers and unverified TLS are rejected with an error that names the field.

mod config;
mod credentials;
mod error;
mod server;
#[cfg(test)]
mod tests;

pub use config::{files, parse, read};
pub use error::Error;
pub use http_client::{Body, Stream};
pub use server::Server;
