//! The keys and CAs of the API server, and verification of the certificates and tokens that they issue.

pub mod client_certificates;
pub(crate) mod expiry;
pub mod issued;
pub mod presented;
pub mod secrets;
pub mod session_token;
pub mod tokens;
