//! Caches tokens with a verified signature, so that a busy client costs only one verification.

use std::collections::HashMap;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::{Claims, Verifier, VerifyError};

/// Tokens per generation. There are two generations and each entry takes about 1 KiB, so the cache uses at most 8 MiB.
pub const GENERATION: usize = 4096;

/// A bounded cache of verified signatures. Times and audiences are checked on every use, and the caller checks bound
/// objects. A full generation becomes the old one, and hits in the old generation are promoted.
#[derive(Debug, Default)]
pub struct TokenCache {
    young: HashMap<[u8; 32], Arc<Claims>>,
    old: HashMap<[u8; 32], Arc<Claims>>,
}

impl TokenCache {
    /// Like [`Verifier::verify`], with caching.
    ///
    /// # Errors
    /// See [`Verifier::verify`].
    pub fn verify(
        &mut self,
        verifier: &Verifier,
        token: &str,
        audiences: &[String],
        now: i64,
    ) -> Result<Arc<Claims>, VerifyError> {
        let digest: [u8; 32] = Sha256::digest(token.as_bytes()).into();
        if let Some(claims) = self.young.get(&digest) {
            verifier.check(claims, audiences, now)?;
            return Ok(Arc::clone(claims));
        }

        let claims = match self.old.get(&digest) {
            Some(claims) => {
                verifier.check(claims, audiences, now)?;
                Arc::clone(claims)
            }
            None => Arc::new(verifier.verify(token, audiences, now)?),
        };
        self.insert(digest, Arc::clone(&claims));
        Ok(claims)
    }

    /// Clears the cache. Call this when the keys change.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    fn insert(&mut self, digest: [u8; 32], claims: Arc<Claims>) {
        if self.young.len() >= GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(digest, claims);
    }
}
