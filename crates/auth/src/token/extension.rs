//! Extends a pod's default token to a year, because many programs read it only once.
//!
//! The requester still learns the short lifetime, so the kubelet renews the file every hour. This is kube-apiserver's
//! `--service-account-extend-token-expiration`.

use super::Claims;

/// The lifetime that admission requests for a pod's default token. The odd number distinguishes it from a user's choice.
pub const POD_TOKEN_SECONDS: i64 = 3607;

const EXTENDED_SECONDS: i64 = 365 * 24 * 3600;

impl Claims {
    /// Extends the lifetime if this is a pod's default token.
    pub fn extend_if_pod_default(&mut self, api_audiences: &[String]) {
        if self.bound.pod.is_none() || self.exp.saturating_sub(self.iat) != POD_TOKEN_SECONDS {
            return;
        }

        // Another audience may verify the token offline, and so would not notice that the pod is gone.
        if self.aud.iter().any(|audience| !api_audiences.contains(audience)) {
            return;
        }

        self.bound.warnafter = Some(self.exp);
        self.exp = self.iat.saturating_add(EXTENDED_SECONDS);
    }

    /// Returns how many seconds ago the token would have expired without its extension, if that time has passed.
    #[must_use]
    pub fn seconds_stale(&self, now: i64) -> Option<i64> {
        let seconds = now.saturating_sub(self.bound.warnafter?);
        (seconds > 0).then_some(seconds)
    }
}
