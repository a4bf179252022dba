//! The cluster's CAs, keys and certificates: issuing, renewal, rotation and revocation.

pub mod certificate;
pub mod cluster_key;
pub mod dates;
pub mod expiry;
pub mod issuance;
pub mod recovery_key;
pub mod revocation;
pub mod rotation;
pub mod secure_serving;
pub mod token_secrets;

/// What this node lacks for acting as a voter. A member that gets this error can try another one.
#[derive(Debug, thiserror::Error)]
enum Unavailable {
    #[error("this node does not hold the cluster key")]
    ClusterKey,
    #[error("this node has no cluster record")]
    ClusterRecord,
    #[error("the API server is not running yet")]
    ApiServer,
}
