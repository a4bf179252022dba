//! The store keys of membership records. They are all under `mesh/`, separate from Kubernetes objects.

use std::sync::Arc;

use ipnet::IpNet;

use crate::id::{KeyFingerprint, NodeId};

/// The common prefix.
pub const ALL: &str = "mesh/";

/// The [`crate::Cluster`] record.
pub const CLUSTER: &str = "mesh/cluster";
/// The pod ranges added after bootstrap ([`crate::ranges`]).
pub const POD_RANGES: &str = "mesh/pod-ranges";
/// Prefix of [`crate::Member`] records.
pub const MEMBERS: &str = "mesh/members/";
/// Prefix of [`crate::token::TokenRecord`]s.
pub const TOKENS: &str = "mesh/tokens/";
/// Prefix of secrets encrypted with the cluster key.
pub const SECRETS: &str = "mesh/secrets/";

/// The [`crate::trust::Rotation`] record, present during a CA rotation.
pub const ROTATION: &str = "mesh/rotation";
/// The credentials that users have presented during a CA rotation, which `pki` defines.
pub const CREDENTIAL_USAGE: &str = "mesh/credential-usage";
/// The [`crate::trust::Authorities`] record, present once the CAs have been replaced.
pub const AUTHORITIES: &str = "mesh/authorities";
/// The [`crate::trust::Renewal`] record, present while kubeconfigs may outlast their copy of the API CA.
pub const RENEWAL: &str = "mesh/renewal";
/// Prefix of [`crate::trust::RevokedUser`] records.
pub const REVOKED_USERS: &str = "mesh/revoked/users/";
/// Prefix of [`crate::trust::RevokedCertificate`] records.
pub const REVOKED_CERTIFICATES: &str = "mesh/revoked/certificates/";
/// Prefix of the records of issued credentials, which the API server defines.
pub const ISSUED: &str = "mesh/issued/";

/// Prefix of the feature levels that members support ([`crate::features`]).
pub const FEATURES: &str = "mesh/features/";

/// Writing this key starts a round of the consistency check.
pub const CONSISTENCY_CHECK: &str = "mesh/audit";

/// Prefix of the voters' hashes in the consistency check.
const STATE_HASHES: &str = "mesh/audits/";

/// The filter of former members ([`crate::former`]).
pub const FORMER: &str = "mesh/former";

/// Prefix of the removal records of former members that are not in the filter.
pub(crate) const FORMERS: &str = "mesh/formers/";

/// Prefix of the claims on IDs.
pub const ID_CLAIMS: &str = "member-id/";

/// Returns the key of a member's record.
pub fn member(id: NodeId) -> Arc<str> {
    format!("{MEMBERS}{id}").into()
}

/// Returns the key of a token's record.
pub fn token(id: &str) -> Arc<str> {
    format!("{TOKENS}{id}").into()
}

/// Returns the key of an encrypted secret.
pub fn secret(name: &str) -> Arc<str> {
    format!("{SECRETS}{name}").into()
}

/// Returns the key of a member's supported feature level.
pub fn features(id: NodeId) -> Arc<str> {
    format!("{FEATURES}{id}").into()
}

/// Returns the key of a voter's hash in the consistency check.
pub fn state_hash(id: NodeId) -> Arc<str> {
    format!("{STATE_HASHES}{id}").into()
}

/// Returns the key of a former member's removal record.
pub fn former(id: NodeId) -> Arc<str> {
    format!("{FORMERS}{id}").into()
}

/// Returns the claim on a node name, held by the member's ID.
pub fn name_claim(name: &str) -> Arc<str> {
    format!("member-name/{name}").into()
}

/// Returns the claim on an ID, held by the fingerprint of its key.
pub fn id_claim(id: NodeId) -> Arc<str> {
    format!("{ID_CLAIMS}{id}").into()
}

/// Returns the claim on a key, held by the ID that it belongs to.
pub fn key_claim(fingerprint: KeyFingerprint) -> Arc<str> {
    format!("member-key/{fingerprint}").into()
}

/// Returns the claim on a pod range, held by the member's ID.
pub fn pod_range_claim(range: IpNet) -> Arc<str> {
    format!("pod-range/{range}").into()
}
