//! A member's record: named sections under its own signature. **Stable wire and storage format.**

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::entry::{self, Entry, InvalidEntry, NO_VERSION, PublishError};
use crate::{Identity, KeyFingerprint, NodeId};

/// Versions grow by a random step up to this size. With a step of one, a node that lost its last version would sign
/// different content under the same number, and no digest would show the difference.
const VERSION_STEP_MAX: u64 = 1 << 24;

/// Precedes the signed content, because the same key also signs TLS handshakes and certificate requests.
const SIGNATURE_CONTEXT: &str = "mesh gossip record 1\0";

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
    pub(super) member: NodeId,
    /// Sections are parsed on demand, because parsed JSON takes several times the memory.
    pub(super) entry: Entry,
}

impl Record {
    /// Signs a record whose version is above `previous`.
    pub(super) fn sign(identity: &Identity, previous: u64, sections: Sections) -> Result<Self, PublishError> {
        let member = identity.id();
        let step = rand::random_range(1..=VERSION_STEP_MAX);
        let version = previous.max(NO_VERSION).checked_add(step).ok_or(PublishError::VersionsExhausted)?;

        let text = entry::sign(identity.key().inner(), SIGNATURE_CONTEXT, &Content { member, version, sections })?;
        Ok(Self { member, entry: Entry { version, text } })
    }

    /// Parses a record, and checks it against the pinned key of the member that it names.
    pub(crate) fn verify(
        text: &str,
        pinned_key: impl FnOnce(NodeId) -> Option<KeyFingerprint>,
    ) -> Result<Self, InvalidEntry> {
        let (Content { member, version, .. }, signer) = entry::verify(text, SIGNATURE_CONTEXT)?;
        if version <= NO_VERSION {
            return Err(InvalidEntry::Malformed);
        }
        if pinned_key(member) != Some(signer) {
            return Err(InvalidEntry::Forged);
        }

        Ok(Self { member, entry: Entry { version, text: text.into() } })
    }

    /// Returns a section, or `None` if it is absent or does not have this type.
    pub fn section<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_value(self.sections().remove(name)?).ok()
    }

    pub(super) fn sections(&self) -> Sections {
        let content = entry::split(&self.entry.text).and_then(|[.., json]| serde_json::from_str::<Content>(json).ok());
        content.map(|content| content.sections).unwrap_or_default()
    }
}
