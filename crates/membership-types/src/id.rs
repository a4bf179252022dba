//! Node identity: a random ID created with the data directory, and bound to the node's key in the replicated
//! membership.

use std::fmt;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The random ID of one data directory, shown as 16 hexadecimal digits. It is never reused after its node has left. The
/// upper 8 bits identify the cell and are 0 in the first release. The format must stay stable.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// Number of random bits in a [`NodeId`]. The rest identify the cell.
const RANDOM_BITS: u32 = 56;

impl NodeId {
    /// Creates an ID in cell 0 from 64 random bits.
    pub fn from_random(bits: u64) -> Self {
        Self(bits & ((1 << RANDOM_BITS) - 1))
    }
}

impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The text is not a valid [`NodeId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node id is 16 hexadecimal digits in lower case")]
pub struct NodeIdError;

impl FromStr for NodeId {
    type Err = NodeIdError;

    fn from_str(text: &str) -> Result<Self, NodeIdError> {
        // `from_str_radix` alone would accept upper case and a leading `+`. IDs are parts of store keys, so each must
        // have one spelling.
        let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if text.len() != 16 || !text.bytes().all(is_digit) {
            return Err(NodeIdError);
        }

        u64::from_str_radix(text, 16).map(Self).map_err(|_| NodeIdError)
    }
}

/// Serializes as a string in JSON, whose numbers lack 64-bit precision, and as a number in bincode.
impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { serializer.serialize_u64(self.0) }
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
        } else {
            u64::deserialize(deserializer).map(NodeId)
        }
    }
}

/// A member's role, as recorded in the replicated membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs pods; holds no copy of the store.
    Worker,
    /// Receives the log without a vote, ready to replace a voter.
    Standby,
    /// Votes, holds the store and the cluster key, serves the API.
    Voter,
}

/// The SHA-256 of a public key's SubjectPublicKeyInfo, by which a member is authenticated. Shown as 64 hexadecimal
/// digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyFingerprint(pub [u8; 32]);

impl fmt::Display for KeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 64];
        hex::encode_to_slice(self.0, &mut digits).map_err(|_| fmt::Error)?;
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for KeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The text is not 64 hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a fingerprint is 64 hexadecimal digits")]
pub struct KeyFingerprintError;

impl FromStr for KeyFingerprint {
    type Err = KeyFingerprintError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| KeyFingerprintError)?;
        Ok(Self(bytes))
    }
}

impl Serialize for KeyFingerprint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for KeyFingerprint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
        } else {
            <[u8; 32]>::deserialize(deserializer).map(KeyFingerprint)
        }
    }
}

/// Whether a member may become a voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VoterPreference {
    /// It becomes a voter if one is needed.
    #[default]
    Auto,
    /// It is chosen before members with `Auto`.
    Prefer,
    /// It never becomes a voter.
    Never,
    /// It joined with a worker-only token and cannot become a voter, whatever it requests. Supported from
    /// the feature level `TRUST` on.
    Barred,
}

impl VoterPreference {
    /// Returns whether the member may become a voter, and so receive the Raft log and the cluster key.
    pub fn may_vote(self) -> bool {
        matches!(self, Self::Auto | Self::Prefer)
    }

    /// Returns the preference after the member itself requests another. A barred member stays barred, and a member
    /// cannot bar itself.
    pub fn with_request(self, requested: Self) -> Self {
        match (self, requested) {
            (Self::Barred, _) => Self::Barred,
            (_, Self::Barred) => Self::Never,
            (_, requested) => requested,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_fingerprints_round_trip() {
        let id = NodeId::from_random(u64::MAX);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.0 >> RANDOM_BITS, 0);

        let fingerprint = KeyFingerprint([0xab; 32]);
        assert_eq!(fingerprint.to_string().parse(), Ok(fingerprint));
        assert_eq!("é".repeat(32).parse::<KeyFingerprint>(), Err(KeyFingerprintError));

        let json = serde_json::to_string(&(id, fingerprint)).unwrap();
        assert_eq!(serde_json::from_str::<(NodeId, KeyFingerprint)>(&json).unwrap(), (id, fingerprint));
    }
}
