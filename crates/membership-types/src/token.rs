//! The stored form of a join token, which holds only a hash of the secret.

use serde::{Deserialize, Serialize};

use crate::id::VoterPreference;

/// The expiry time of a token that is valid until it is revoked.
pub const NEVER_EXPIRES: i64 = i64::MAX;

/// A stored join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenRecord {
    /// The token's public ID.
    pub id: String,
    /// Hash of the secret, hexadecimal.
    pub secret_hash: String,
    /// Creation time in Unix seconds.
    pub created: i64,
    /// Expiry time in Unix seconds.
    pub expires: i64,
    /// Whether it admits only one node.
    pub once: bool,
    /// Whether it admits only workers, which never vote and so never get the cluster's keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    /// Name of the node that used a `once` token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_by: Option<String>,
}

impl TokenRecord {
    /// Returns whether the token still admits a node at `now` (Unix seconds).
    pub fn usable(&self, now: i64) -> bool {
        self.is_current(now) && self.used_by.is_none()
    }

    /// Returns whether `now` is within the token's lifetime. Without the lower bound, a clock that is behind would
    /// revive expired tokens, and one that was ahead would prolong new ones.
    pub fn is_current(&self, now: i64) -> bool {
        /// How far another voter's clock may be ahead, as for certificates.
        const SKEW_SECONDS: i64 = 3600;

        (self.created.saturating_sub(SKEW_SECONDS)..self.expires).contains(&now)
    }

    /// Returns the voter preference of a node that joins with this token and requests `requested`.
    pub fn grants(&self, requested: VoterPreference) -> VoterPreference {
        let granted = if self.worker { VoterPreference::Barred } else { VoterPreference::Auto };
        granted.with_request(requested)
    }
}
