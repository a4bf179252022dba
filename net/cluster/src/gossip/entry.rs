//! The signed form of a gossip entry. **Stable wire and storage format.**
//!
//! An entry is text with three parts, separated by spaces: the public key and the signature in base64, and the content
//! as JSON, which may gain fields. The key is included because members pin only its fingerprint.

use std::sync::Arc;

use data_encoding::BASE64;
use membership_core::decisions::Decisions;
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::KeyFingerprint;
use crate::ca::Ca;
use crate::crypto::key;

/// Maximum size of an entry, in bytes. Every member stores one for each other member.
pub(super) const ENTRY_BYTES_MAX: usize = 14 << 10;

/// The version of an author whose entry has not arrived. Chitchat cannot add an author at version zero.
pub(super) const NO_VERSION: u64 = 1;

/// Precedes the signed decisions, because the same key also signs certificates.
const DECISIONS_CONTEXT: &str = "mesh gossip decisions 1\0";

/// Size of the uncompressed P-256 point with which a SubjectPublicKeyInfo ends.
const POINT_BYTES: usize = 65;

/// A verified entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The version that follows from the signed content.
    pub(super) version: u64,
    pub(super) text: Arc<str>,
}

/// Why an entry was not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The entry, or one of its sections, is too large.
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
    #[error("cannot sign the gossip entry: {0}")]
    Sign(#[from] rcgen::Error),
    /// The highest version was signed with this node's key.
    #[error("another machine has signed gossip with this node's key; remove the node and join it again")]
    VersionsExhausted,
}

/// Why an entry was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEntry {
    /// It is too large or cannot be parsed.
    #[error("an entry is malformed")]
    Malformed,
    /// Its signature is wrong, or was not made with the pinned key of its author.
    #[error("an entry is not signed by its author")]
    Forged,
    /// It was sent under a version that would make chitchat ignore the author's next entries.
    #[error("an entry's version is not the one that its author signed")]
    WrongVersion,
}

/// Decisions with a valid signature. Whether the signer is trusted remains to be checked.
#[derive(Debug)]
pub(crate) struct SignedDecisions {
    pub(super) decisions: Decisions,
    pub(super) signer: KeyFingerprint,
    pub(super) entry: Entry,
}

impl SignedDecisions {
    pub(super) fn sign(authority: &Ca, decisions: Decisions) -> Result<Self, PublishError> {
        let text = sign(authority.key(), DECISIONS_CONTEXT, &decisions)?;
        Ok(Self::new(decisions, authority.fingerprint(), text))
    }

    pub(crate) fn verify(text: &str) -> Result<Self, InvalidEntry> {
        let (decisions, signer) = verify(text, DECISIONS_CONTEXT)?;
        Ok(Self::new(decisions, signer, text.into()))
    }

    fn new(decisions: Decisions, signer: KeyFingerprint, text: Arc<str>) -> Self {
        let version = decisions.revision().0.saturating_add(NO_VERSION);
        Self { decisions, signer, entry: Entry { version, text } }
    }
}

/// Returns the text of an entry. `context` keeps the signature from being valid for another purpose.
pub(super) fn sign(key: &KeyPair, context: &str, content: &impl Serialize) -> Result<Arc<str>, PublishError> {
    let json = serde_json::to_string(content)?;
    let public_key = BASE64.encode(&key.subject_public_key_info());
    let signature = BASE64.encode(&key.sign([context, &json].concat().as_bytes())?);

    let text = format!("{public_key} {signature} {json}");
    if text.len() > ENTRY_BYTES_MAX {
        return Err(PublishError::TooLarge { size: text.len(), limit: ENTRY_BYTES_MAX });
    }
    Ok(text.into())
}

/// Returns the content of an entry, and the key that signed it.
pub(super) fn verify<T: DeserializeOwned>(text: &str, context: &str) -> Result<(T, KeyFingerprint), InvalidEntry> {
    if text.len() > ENTRY_BYTES_MAX {
        return Err(InvalidEntry::Malformed);
    }

    let [public_key, signature, json] = split(text).ok_or(InvalidEntry::Malformed)?;
    let public_key = BASE64.decode(public_key.as_bytes()).map_err(|_| InvalidEntry::Malformed)?;
    let signature = BASE64.decode(signature.as_bytes()).map_err(|_| InvalidEntry::Malformed)?;
    let content = serde_json::from_str(json).map_err(|_| InvalidEntry::Malformed)?;

    let point = public_key.last_chunk::<POINT_BYTES>().ok_or(InvalidEntry::Malformed)?;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
        .verify([context, json].concat().as_bytes(), &signature)
        .map_err(|_| InvalidEntry::Forged)?;

    Ok((content, key::of_spki(&public_key)))
}

/// Returns the public key, the signature and the content.
pub(super) fn split(text: &str) -> Option<[&str; 3]> {
    let mut parts = text.splitn(3, ' ');
    Some([parts.next()?, parts.next()?, parts.next()?])
}
