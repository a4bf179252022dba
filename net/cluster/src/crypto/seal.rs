//! Encrypts secrets for the store and the disk with a 32-byte key. **Stable format**: envelopes are persisted.
//!
//! An envelope is the version (1 byte, value 1), a nonce (12 bytes), and the AES-256-GCM ciphertext and tag (NIST SP
//! 800-38D). The context names the secret and its location. Decryption fails with any other context, so ciphertexts
//! cannot be swapped.

use std::fmt;

use rand::CryptoRng;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// First byte of every envelope.
const VERSION: u8 = 1;

/// An encryption key: the cluster key or a node's own key. `Debug` never shows it. During rotation it also holds its
/// successor, which is used only to decrypt.
///
/// Random nonces allow about 2^32 encryptions per key. Secrets are encrypted when they change, not per request.
#[derive(Clone, PartialEq, Eq)]
pub struct SealKey {
    key: [u8; 32],
    successor: Option<[u8; 32]>,
}

impl fmt::Debug for SealKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealKey")
    }
}

/// An error from decrypting an envelope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The data was written by a newer version or is not an envelope.
    #[error("encrypted {context:?} has the unknown format {version}: it was written by a newer mesh, or is damaged")]
    Version {
        /// The context passed to `open`.
        context: String,
        /// The envelope's first byte.
        version: u8,
    },
    /// The envelope is truncated or modified, or has another key or context.
    #[error("cannot decrypt {0:?}: it is damaged, or was encrypted with another key")]
    Damaged(String),
}

impl SealKey {
    /// Creates a key from raw bytes.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self { key: bytes, successor: None }
    }

    /// Generates a random key.
    pub fn random(rng: &mut (impl CryptoRng + ?Sized)) -> Self {
        let mut bytes = [0; 32];
        rng.fill_bytes(&mut bytes);
        Self::from_bytes(bytes)
    }

    /// Returns the secret key bytes, for the key file (mode 0600) or for sending to a voter.
    pub fn to_bytes(&self) -> [u8; 32] {
        self.key
    }

    /// Returns this key with a successor, which is tried for decryption but not yet used for encryption.
    #[must_use]
    pub fn succeeded_by(&self, successor: Option<[u8; 32]>) -> Self {
        Self { key: self.key, successor }
    }

    /// Returns the successor as a key of its own.
    pub fn successor(&self) -> Option<Self> {
        self.successor.map(Self::from_bytes)
    }

    /// Returns whichever of this key and its successor decrypts `sealed`, as a key of its own.
    pub fn that_opens(&self, context: &str, sealed: &[u8]) -> Option<Self> {
        if self.open_alone(context, sealed).is_ok() {
            return Some(self.succeeded_by(None));
        }
        self.successor().filter(|successor| successor.open_alone(context, sealed).is_ok())
    }

    /// Encrypts `secret`, bound to `context`.
    pub fn seal(&self, context: &str, secret: &[u8], rng: &mut (impl CryptoRng + ?Sized)) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        rng.fill_bytes(&mut nonce);

        let mut body = secret.to_vec();
        self.aead()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut body)
            .expect("a secret in memory is below the cipher's limit of 64 GiB");

        [&[VERSION], nonce.as_slice(), &body].concat()
    }

    /// Decrypts the output of [`SealKey::seal`] for the same context.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(&self, context: &str, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let opened = self.open_alone(context, sealed);
        if opened.is_err()
            && let Some(successor) = self.successor()
        {
            return successor.open_alone(context, sealed);
        }
        opened
    }

    /// Decrypts with this key only, without trying its successor.
    fn open_alone(&self, context: &str, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let damaged = || OpenError::Damaged(context.into());
        let (version, rest) = sealed.split_first().ok_or_else(damaged)?;
        if *version != VERSION {
            return Err(OpenError::Version { context: context.into(), version: *version });
        }

        let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>().ok_or_else(damaged)?;
        let mut body = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);

        let length = self.aead().open_in_place(nonce, Aad::from(context), &mut body).map_err(|_| damaged())?.len();
        body.truncate(length);
        Ok(body)
    }

    fn aead(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.key).expect("the key has the cipher's length"))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn decrypts_only_with_same_key_and_context() {
        let mut rng = StdRng::seed_from_u64(1);
        let key = SealKey::random(&mut rng);
        let other = SealKey::random(&mut rng);
        let sealed = key.seal("ca/node", b"secret", &mut rng);

        assert_eq!(key.open("ca/node", &sealed).unwrap(), b"secret");
        assert_eq!(key.open("ca/api", &sealed), Err(OpenError::Damaged("ca/api".into())));
        assert_eq!(other.open("ca/node", &sealed), Err(OpenError::Damaged("ca/node".into())));
    }

    #[test]
    fn successor_decrypts_but_does_not_encrypt() {
        let mut rng = StdRng::seed_from_u64(1);
        let old = SealKey::random(&mut rng);
        let new = SealKey::random(&mut rng);
        let both = old.succeeded_by(Some(new.to_bytes()));
        let sealed = new.seal("x", b"secret", &mut rng);

        assert_eq!(both.open("x", &sealed).unwrap(), b"secret");
        assert_eq!(both.that_opens("x", &sealed), Some(new));
        assert!(old.open("x", &sealed).is_err() && old.that_opens("x", &sealed).is_none());
        assert!(old.open("x", &both.seal("x", b"secret", &mut rng)).is_ok());
    }

    #[test]
    fn detects_modification_and_truncation() {
        let mut rng = StdRng::seed_from_u64(1);
        let key = SealKey::random(&mut rng);
        let sealed = key.seal("x", b"secret", &mut rng);
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert!(key.open("x", &changed).is_err(), "byte {index}");
            assert!(key.open("x", &sealed[..index]).is_err(), "truncated at {index}");
        }
    }

    #[test]
    fn decrypts_stored_v1_envelope() {
        let key = SealKey::from_bytes([9; 32]);
        let sealed = key.seal("sample", b"hello", &mut StdRng::seed_from_u64(5));
        assert_eq!((sealed[0], sealed.len()), (1, 1 + 12 + 5 + 16));
        assert_eq!(key.open("sample", &SAMPLE).unwrap(), b"hello");
    }

    const SAMPLE: [u8; 34] = [
        1, 122, 25, 251, 45, 9, 154, 149, 87, 247, 193, 12, 46, 37, 33, 32, 20, 110, 65, 190, 115, 150, 38, 75, 132,
        119, 199, 6, 162, 196, 232, 41, 108, 69,
    ];
}
