//! The cluster's CAs, keys and certificates: issuing, renewal, rotation and revocation.

pub(crate) mod certificate;
pub(crate) mod cluster_key;
pub mod dashboard_token;
pub(crate) mod dates;
pub mod recovery_key;
pub mod revocation;
pub mod rotation;
pub mod secrets;
pub(crate) mod token_secrets;
