//! Bootstrap tokens: `meshboot1.<id>.<key>`. **Stable format**, because users store them in configuration files.
//!
//! Such a token is generated before its cluster exists, so it cannot name a CA. Machines instead prove to each other that
//! they have its key (see `join::probe` in `net-cluster`). The ID, the proofs and the secret of a regular join token are derived from
//! that key. The cluster's own keys are not.

use std::fmt;
use std::str::FromStr;

use membership_types::id::KeyFingerprint;
use rand::CryptoRng;
use ring::hmac;

use super::base32;
use super::token::{CaHash, Token, TokenId, TokenSecret};

/// The first part of every bootstrap token. A new format gets a new number.
pub(crate) const PREFIX: &str = "meshboot1";

/// A bootstrap token of 128 random bits. `Display` includes the key, and `Debug` does not.
#[derive(Clone, PartialEq, Eq)]
pub struct BootstrapToken([u8; 16]);

/// The text is not a bootstrap token. The message never repeats the input, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("token was truncated or mistyped: paste the line that `mesh token generate` printed")]
pub struct BootstrapTokenError;

impl BootstrapToken {
    /// Generates a token.
    pub fn generate(rng: &mut (impl CryptoRng + ?Sized)) -> Self {
        let mut key = [0; 16];
        rng.fill_bytes(&mut key);
        Self(key)
    }

    /// Returns the ID under which the cluster lists and revokes the token. In the text form it is also a checksum.
    pub fn id(&self) -> TokenId {
        TokenId(self.derive("token id", &[]))
    }

    /// Returns the join token for the cluster whose node CA has this key. Its secret does not depend on the CA, so
    /// `authority` must come from a machine that has proved that it has this token.
    pub fn join_token(&self, authority: &KeyFingerprint) -> Token {
        Token { ca: CaHash::of(authority), id: self.id(), secret: TokenSecret(self.derive("join secret", &[])) }
    }

    /// Returns the first `N` bytes of HMAC-SHA-256 over a purpose and its context.
    pub fn derive<const N: usize>(&self, purpose: &str, context: &[u8]) -> [u8; N] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        let tag = hmac::sign(&key, &[purpose.as_bytes(), b"\0".as_slice(), context].concat());
        tag.as_ref()[..N].try_into().expect("the slice has N bytes")
    }
}

impl FromStr for BootstrapToken {
    type Err = BootstrapTokenError;

    fn from_str(text: &str) -> Result<Self, BootstrapTokenError> {
        let (_, key) = text.rsplit_once('.').ok_or(BootstrapTokenError)?;
        let token = Self(base32::decode(key).ok_or(BootstrapTokenError)?);

        // This checks the prefix and the ID.
        if token.to_string() == text { Ok(token) } else { Err(BootstrapTokenError) }
    }
}

impl fmt::Display for BootstrapToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}.{}.{}", self.id(), base32::encode(&self.0))
    }
}

impl fmt::Debug for BootstrapToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BootstrapToken({PREFIX}.{}.<secret>)", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values were computed with Python's `hmac` module.
    #[test]
    fn stored_v1_token_derives_the_same_join_token() {
        let token: BootstrapToken = "meshboot1.ppmz4lbn.aaaqeayeaudaocajbifqydiob4".parse().unwrap();
        let derived = token.join_token(&KeyFingerprint([7; 32]));

        assert_eq!(derived.to_string(), "mesh1.a4dqobyha4dqobyha4dqobyha4.ppmz4lbn.ntpni7ue6xpn6r7wlxi2ne6cbe");
        assert!(!format!("{token:?}").contains("aaaqeaye"));
    }

    proptest::proptest! {
        #[test]
        fn round_trips_and_detects_a_typo(key: [u8; 16], at in 0..45usize, typo in "[ -~]?") {
            let text = BootstrapToken(key).to_string();
            proptest::prop_assert_eq!(text.parse::<BootstrapToken>(), Ok(BootstrapToken(key)));

            let mut mistyped = text.clone();
            mistyped.replace_range(at..=at, &typo);
            proptest::prop_assert_eq!(mistyped.parse::<BootstrapToken>().is_ok(), mistyped == text);
        }

        #[test]
        fn rejects_garbage(text in ".{0,200}") {
            proptest::prop_assert!(text.parse::<BootstrapToken>().is_err());
        }
    }
}
