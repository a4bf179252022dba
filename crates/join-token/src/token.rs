//! Join tokens: `mesh1.<CA key hash>.<id>.<secret>`. **Stable format**, because users copy and paste them.
//!
//! The hash pins the node CA before the secret is sent. Only a hash of the secret is stored. The token's permissions
//! and expiry are stored with that hash.

use std::fmt;
use std::str::FromStr;

use membership_types::id::KeyFingerprint;
use rand::CryptoRng;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::{base32, bootstrap_token};

/// The first part of every token. A new format gets a new number.
const PREFIX: &str = "mesh1";

/// Maximum input length in bytes. A token has 68.
const TEXT_LIMIT: usize = 128;

/// The hash of the CA's key, truncated to 128 bits. A second preimage takes 2^128 attempts, and the token stays short.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CaHash([u8; 16]);

/// A token's public 8-character ID, used in listings and in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub [u8; 5]);

/// A token's secret of 128 random bits. `Debug` never shows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSecret(pub(super) [u8; 16]);

/// The stored hash of a token's secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenHash([u8; 32]);

/// A join token. `Display` includes the secret, and `Debug` does not.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Pins the cluster's node CA.
    pub ca: CaHash,
    /// The token's ID.
    pub id: TokenId,
    /// Authorizes the holder to join.
    pub secret: TokenSecret,
}

/// An error from parsing a token. The messages never repeat the input, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The input is too long.
    #[error("token is longer than {TEXT_LIMIT} characters: paste the line that `mesh token create` printed")]
    TooLong,
    /// The input does not start with `mesh1.`.
    #[error("token does not start with \"mesh1.\": paste the line that `mesh token create` printed")]
    Prefix,
    /// The input is a [`crate::BootstrapToken`].
    #[error(
        "token is from `mesh token generate`: set it as joinToken in the configuration file and run `mesh up`, or \
         use a token from `mesh token create`"
    )]
    Bootstrap,
    /// The input does not have four parts.
    #[error("token has {0} dot-separated parts instead of 4: a part is missing or duplicated")]
    Parts(usize),
    /// The named part has a wrong length or an invalid character.
    #[error("token has an invalid {0}: it was truncated or mistyped, paste it again")]
    Part(&'static str),
}

impl CaHash {
    /// Truncates the fingerprint of the node CA's key.
    pub fn of(key: &KeyFingerprint) -> Self {
        Self(key.0[..16].try_into().expect("a fingerprint has at least 16 bytes"))
    }
}

impl TokenId {
    /// Generates a random ID.
    pub fn random(rng: &mut (impl CryptoRng + ?Sized)) -> Self {
        let mut id = [0; 5];
        rng.fill_bytes(&mut id);
        Self(id)
    }
}

impl TokenSecret {
    /// Returns the hash to store. It covers the ID, so it is useless for another token.
    pub fn hash(&self, id: TokenId) -> TokenHash {
        let hash = digest(&SHA256, &[b"mesh join token 1".as_slice(), &id.0, &self.0].concat());
        TokenHash(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// Formats the hash as it is stored: 64 hexadecimal digits.
impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Token {
    /// Generates a token for the cluster whose node CA has this key.
    pub fn create(ca: &KeyFingerprint, rng: &mut (impl CryptoRng + ?Sized)) -> Self {
        let mut secret = [0; 16];
        rng.fill_bytes(&mut secret);
        Self { ca: CaHash::of(ca), id: TokenId::random(rng), secret: TokenSecret(secret) }
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        if text.len() > TEXT_LIMIT {
            return Err(TokenError::TooLong);
        }

        let parts: Vec<&str> = text.split('.').collect();
        if parts[0] == bootstrap_token::PREFIX {
            return Err(TokenError::Bootstrap);
        }
        if parts[0] != PREFIX {
            return Err(TokenError::Prefix);
        }

        let [_, ca, id, secret] = parts[..] else { return Err(TokenError::Parts(parts.len())) };
        Ok(Self {
            ca: CaHash(base32::decode(ca).ok_or(TokenError::Part("CA key hash"))?),
            id: id.parse()?,
            secret: TokenSecret(base32::decode(secret).ok_or(TokenError::Part("secret"))?),
        })
    }
}

impl FromStr for TokenId {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        base32::decode(text).map(Self).ok_or(TokenError::Part("id"))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}.{}.{}.{}", self.ca, self.id, base32::encode(&self.secret.0))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({PREFIX}.{}.{}.<secret>)", self.ca, self.id)
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret")
    }
}

impl fmt::Display for CaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base32::encode(&self.0))
    }
}

impl fmt::Debug for CaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base32::encode(&self.0))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn token(seed: u64) -> Token {
        Token::create(&KeyFingerprint([7; 32]), &mut StdRng::seed_from_u64(seed))
    }

    #[test]
    fn token_round_trips_and_fits_a_line() {
        let text = token(1).to_string();
        assert_eq!(text.len(), 68);
        assert_eq!(text.parse(), Ok(token(1)));
    }

    #[test]
    fn parses_stored_v1_token() {
        let text = "mesh1.a4dqobyha4dqobyha4dqobyha4.aebagbaf.aaaqeayeaudaocajbifqydiob4";
        let token: Token = text.parse().unwrap();
        assert_eq!(token.ca, CaHash([7; 16]));
        assert_eq!(token.id, TokenId([1, 2, 3, 4, 5]));
        assert_eq!(token.secret, TokenSecret([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]));
        assert_eq!(token.to_string(), text);
    }

    #[test]
    fn reports_which_part_is_invalid() {
        let check = |text: &str, error| assert_eq!(text.parse::<Token>(), Err(error), "{text}");
        let good = token(1).to_string();
        check("", TokenError::Prefix);
        check("mesh2.a.b.c", TokenError::Prefix);
        check("meshboot1.a.b", TokenError::Bootstrap);
        check("mesh1", TokenError::Parts(1));
        check(&format!("{good}.x"), TokenError::Parts(5));
        check(&good[..good.len() - 1], TokenError::Part("secret"));
        check(&good.replacen('a', "A", 1), TokenError::Part("CA key hash"));
        check("mesh1.a4dqobyha4dqobyha4dqobyha4.aebagba.x", TokenError::Part("id"));
        check(&"x".repeat(129), TokenError::TooLong);
    }

    #[test]
    fn hash_covers_secret_and_id() {
        let a = token(1);
        let b = token(2);
        let stored = a.secret.hash(a.id);
        // Stored records hold this value, so it must never change.
        assert_eq!(
            TokenSecret([1; 16]).hash(TokenId([2; 5])).to_string(),
            "de91848fbfa14da239cd86a3bd480c3d0dcbbaa7f338c0772863b15136d8e473"
        );
        assert_ne!(stored, b.secret.hash(a.id));
        assert_ne!(stored, a.secret.hash(b.id));
    }

    #[test]
    fn debug_hides_the_secret() {
        let token = token(1);
        let secret = base32::encode(&token.secret.0);
        assert!(!format!("{token:?} {:?}", token.secret).contains(&secret));
    }

    proptest::proptest! {
        #[test]
        fn rejects_garbage_without_panic(text in ".{0,200}") {
            let _ = text.parse::<Token>();
        }
    }
}
