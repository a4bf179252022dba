//! The cluster's CAs, keys and certificates: issuing, renewal, rotation and revocation.

pub(crate) mod certificate;
pub(crate) mod cluster_key;
pub mod revocation;
pub mod rotation;
pub(crate) mod secret_tokens;
pub mod secrets;
pub mod sign_in;
