//! A member's signed record. **Stable wire and storage format.**
//!
//! A record is text with three parts, separated by spaces: the public key and the signature in base64, and the content
//! as JSON, which may gain fields. The key is included because members pin only its fingerprint.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use rcgen::{PublicKeyData, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::crypto::key;
use crate::{Identity, KeyFingerprint, NodeId};

/// Maximum size of a record, in bytes. Every member stores one for each other member.
pub(super) const RECORD_BYTES_MAX: usize = 14 << 10;

/// A version below that of every record.
pub(super) const NO_VERSION: u64 = 1;

/// Versions grow by a random step up to this size. With a step of one, a node that lost its last version would sign
/// different content under the same number, and no digest would show the difference.
const VERSION_STEP_MAX: u64 = 1 << 24;

/// Precedes the signed content, because the same key also signs TLS handshakes and certificate requests.
const SIGNATURE_CONTEXT: &str = "mesh gossip record 1\0";

/// Size of the uncompressed P-256 point with which a SubjectPublicKeyInfo ends.
const POINT_BYTES: usize = 65;

pub(super) type Sections = BTreeMap<String, serde_json::Value>;

#[derive(Serialize, Deserialize)]
struct Content {
    member: NodeId,
    version: u64,
    sections: Sections,
}

/// What one member has published. Its signature has been verified.
#[derive(Debug, PartialEq, Eq)]
pub struct Record {
    member: NodeId,
    version: u64,
    /// Sections are parsed on demand, because parsed JSON takes several times the memory.
    text: Box<str>,
}

/// Why a section was not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The section, or the record with it, is too large.
    #[error("{size} bytes exceed the gossip limit of {limit}")]
    TooLarge {
        /// The size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The value has no JSON form.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// No randomness is available for the signature.
    #[error("cannot sign the gossip record: {0}")]
    Sign(#[from] rcgen::Error),
    /// The highest version was signed with this node's key.
    #[error("another machine has signed gossip with this node's key; remove the node and join it again")]
    VersionsExhausted,
}

/// Why a record was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecord {
    /// It is too large or cannot be parsed.
    #[error("malformed record")]
    Malformed,
    /// It names a node that is not in the peer table.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// It is not signed with the pinned key of the member that it names.
    #[error("the record of node {0} is not signed with that node's key")]
    Forged(NodeId),
}

impl Record {
    /// Signs a record whose version is above `previous`.
    pub(super) fn sign(identity: &Identity, previous: u64, sections: Sections) -> Result<Self, PublishError> {
        let member = identity.id();
        let step = rand::random_range(1..=VERSION_STEP_MAX);
        let version = previous.max(NO_VERSION).checked_add(step).ok_or(PublishError::VersionsExhausted)?;
        let json = serde_json::to_string(&Content { member, version, sections })?;

        let key_pair = identity.key().inner();
        let public_key = BASE64.encode(&key_pair.subject_public_key_info());
        let signature = BASE64.encode(&key_pair.sign(&signed_bytes(&json))?);

        let text = format!("{public_key} {signature} {json}");
        if text.len() > RECORD_BYTES_MAX {
            return Err(PublishError::TooLarge { size: text.len(), limit: RECORD_BYTES_MAX });
        }
        Ok(Self { member, version, text: text.into() })
    }

    /// Parses a record, and checks it against the pinned key of the member that it names.
    pub(crate) fn verify(
        text: &str,
        pinned_key: impl FnOnce(NodeId) -> Option<KeyFingerprint>,
    ) -> Result<Self, InvalidRecord> {
        if text.len() > RECORD_BYTES_MAX {
            return Err(InvalidRecord::Malformed);
        }

        let [public_key, signature, json] = split(text).ok_or(InvalidRecord::Malformed)?;
        let public_key = BASE64.decode(public_key.as_bytes()).map_err(|_| InvalidRecord::Malformed)?;
        let signature = BASE64.decode(signature.as_bytes()).map_err(|_| InvalidRecord::Malformed)?;
        let Content { member, version, .. } = serde_json::from_str(json).map_err(|_| InvalidRecord::Malformed)?;
        if version <= NO_VERSION {
            return Err(InvalidRecord::Malformed);
        }

        if key::of_spki(&public_key) != pinned_key(member).ok_or(InvalidRecord::NotMember(member))? {
            return Err(InvalidRecord::Forged(member));
        }

        let point = public_key.last_chunk::<POINT_BYTES>().ok_or(InvalidRecord::Malformed)?;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
            .verify(&signed_bytes(json), &signature)
            .map_err(|_| InvalidRecord::Forged(member))?;

        Ok(Self { member, version, text: text.into() })
    }

    /// Returns a section, or `None` if it is absent or does not have this type.
    pub fn section<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_value(self.sections().remove(name)?).ok()
    }

    pub(super) fn sections(&self) -> Sections {
        let content = split(&self.text).and_then(|[.., json]| serde_json::from_str::<Content>(json).ok());
        content.map(|content| content.sections).unwrap_or_default()
    }

    pub(super) fn member(&self) -> NodeId {
        self.member
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }
}

fn split(text: &str) -> Option<[&str; 3]> {
    let mut parts = text.splitn(3, ' ');
    Some([parts.next()?, parts.next()?, parts.next()?])
}

fn signed_bytes(json: &str) -> Vec<u8> {
    [SIGNATURE_CONTEXT, json].concat().into_bytes()
}
