//! The keys and CAs of the API server, and verification of the certificates and tokens that they issue.

pub mod client_certificates;
pub mod secrets;
pub mod tokens;
