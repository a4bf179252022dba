//! The replicated records about CA rotation and certificate revocation. The CAs themselves are stored as encrypted
//! secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use store::{Op, View};

use crate::id::KeyFingerprint;
use crate::{keys, member};

/// A CA rotation in progress, during which the new CAs are stored next to the old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    /// When the rotation started, in Unix seconds.
    #[serde(rename = "begun")]
    pub started_at: i64,
}

/// What nodes must know about the current CAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Authorities {
    /// Fingerprint of the node CA's key. A member with a certificate from another CA requests a new one.
    pub node: KeyFingerprint,
    /// When these CAs were introduced, in Unix seconds. Older ServiceAccount tokens must be renewed.
    pub since: i64,
}

/// The renewal of the API CA's certificate, with the same key. Times are in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Renewal {
    /// Kubeconfigs from before this time contain the earlier certificate.
    pub at: i64,
    /// When clients stop accepting the earlier certificate.
    pub earlier_expires: i64,
}

/// The revocation of one user's certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevokedUser {
    /// Certificates whose validity starts before this Unix time are revoked.
    pub before: i64,
}

/// A revoked certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevokedCertificate {
    /// The certificate's user.
    pub user: String,
    /// The certificate's expiry in Unix seconds, after which this record can be deleted.
    pub expires: i64,
}

/// Returns the rotation in progress, if any.
pub fn rotation(view: &View) -> Option<Rotation> {
    view.get(keys::ROTATION).and_then(|record| member::decode(record))
}

/// Returns the current CAs' record, or `None` if they have never been replaced.
pub fn authorities(view: &View) -> Option<Authorities> {
    view.get(keys::AUTHORITIES).and_then(|record| member::decode(record))
}

/// Returns each revoked user with the earliest accepted start of validity.
pub fn revoked_users(view: &View) -> BTreeMap<String, i64> {
    let records = view.range(keys::REVOKED_USERS, None);
    let users = records.filter_map(|record| {
        let user = record.key.strip_prefix(keys::REVOKED_USERS)?;
        Some((user.to_owned(), member::decode::<RevokedUser>(record)?.before))
    });
    users.collect()
}

/// Returns the IDs of the revoked certificates.
pub fn revoked_certificates(view: &View) -> BTreeSet<String> {
    let records = view.range(keys::REVOKED_CERTIFICATES, None);
    records.filter_map(|record| record.key.strip_prefix(keys::REVOKED_CERTIFICATES).map(str::to_owned)).collect()
}

/// Returns the operation that stores an already encrypted secret.
pub fn put_secret(name: &str, sealed: Vec<u8>) -> Op {
    member::put_bytes(keys::secret(name), sealed)
}
