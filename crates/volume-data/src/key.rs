//! The recovery key, and the key of each repository. **Stable format.**
//!
//! A repository's restic master key is derived from the recovery key and the repository's name. A node gets only the
//! keys of its own volumes. Each repository also has a restic key file whose password is the recovery key.

use std::io;
use std::str::FromStr;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::json;

const PREFIX: &str = "mesh-recovery-";

/// The scrypt parameters of a key file. They are low, because a random 256-bit password cannot be guessed anyway.
const SCRYPT_LOG_N: u8 = 10;
const SCRYPT_R: u32 = 8;

/// The secret that decrypts all backups of one cluster. Its text form is `mesh-recovery-<cluster ID>-<64 hex digits>`.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey {
    cluster: String,
    secret: [u8; 32],
}

impl std::fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveryKey").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl FromStr for RecoveryKey {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        let parse = || {
            let (cluster, secret) = text.trim().strip_prefix(PREFIX)?.rsplit_once('-')?;
            let is_plain =
                !cluster.is_empty() && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            let mut key = Self { cluster: cluster.to_owned(), secret: [0; 32] };
            hex::decode_to_slice(secret, &mut key.secret).ok().filter(|()| is_plain).map(|()| key)
        };
        parse().ok_or_else(|| {
            io::Error::other(format!("it is not a recovery key, which is one line that starts with {PREFIX}"))
        })
    }
}

impl RecoveryKey {
    /// Generates a key.
    #[must_use]
    pub fn random(cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), secret: rand::random() }
    }

    /// Returns the cluster's ID, which is also the directory of its backups.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the secret text, which is also the password for restic.
    #[must_use]
    pub fn expose(&self) -> String {
        let digits: String = self.secret.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{PREFIX}{}-{digits}", self.cluster)
    }

    /// Returns a public value that identifies the key.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        STANDARD.encode(&self.derive("fingerprint")[..12])
    }

    /// Returns the key of the repository with this name.
    ///
    /// # Errors
    /// Fails only if the cryptographic libraries reject their fixed parameters.
    pub fn for_repository(&self, name: &str) -> io::Result<RepositoryKey> {
        let bytes = self.derive(&format!("repository/{name}"));
        let [encrypt, k, r] = [&bytes[..32], &bytes[32..48], &bytes[48..]].map(|part| STANDARD.encode(part));
        let master = json!({ "mac": { "k": k, "r": r }, "encrypt": encrypt }).to_string();
        Ok(RepositoryKey { file: self.key_file(&master)?, master })
    }

    fn derive(&self, purpose: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &self.secret), purpose.as_bytes()).as_ref().to_vec()
    }

    /// See <https://restic.readthedocs.io/en/stable/100_references.html#keys-encryption-and-mac>. rustic's own function
    /// needs the password on the node that creates the repository, and 128 MiB of memory.
    fn key_file(&self, master: &str) -> io::Result<String> {
        let (salt, nonce, mut key) = (rand::random::<[u8; 64]>(), rand::random::<[u8; 16]>(), [0; 64]);
        let failed = |error: &dyn std::fmt::Display| io::Error::other(format!("cannot create a key file: {error}"));
        let parameters = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, 1).map_err(|error| failed(&error))?;
        scrypt::scrypt(self.expose().as_bytes(), &salt, &parameters, &mut key).map_err(|error| failed(&error))?;
        let cipher = Aes256CtrPoly1305Aes::new(key[..].into());
        let sealed = cipher.encrypt(nonce[..].into(), master.as_bytes()).map_err(|error| failed(&error))?;
        let (data, salt) = (STANDARD.encode([&nonce[..], &sealed].concat()), STANDARD.encode(salt));
        Ok(json!({ "kdf": "scrypt", "N": 1 << SCRYPT_LOG_N, "r": SCRYPT_R, "p": 1, "salt": salt, "data": data })
            .to_string())
    }
}

/// The key of one repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepositoryKey {
    /// The restic master key, as JSON.
    pub(crate) master: String,
    /// The restic key file for a new repository.
    pub(crate) file: String,
}

impl std::fmt::Debug for RepositoryKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RepositoryKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_whole_keys() {
        let key = RecoveryKey::random("a-1");
        let text = key.expose();
        assert_eq!(format!(" {text}\r\n").parse::<RecoveryKey>().unwrap(), key);
        for length in 0..text.len() {
            assert!(text[..length].parse::<RecoveryKey>().is_err(), "{length}");
        }
        assert!(text.replace("a-1", "../x").parse::<RecoveryKey>().is_err());
    }

    #[test]
    fn derived_keys_never_change() {
        let key: RecoveryKey = format!("mesh-recovery-c-{}", "01".repeat(32)).parse().unwrap();
        assert_eq!(key.fingerprint(), "BbtYBj74WFJByaVu");
        let master = key.for_repository("cluster").unwrap().master;
        assert!(master.contains("FkPzGHHorHkH2w4WLr4fH/YevtWvVS7sKkAjM63x4oA="), "{master}");
        assert_ne!(master, key.for_repository("volumes/a").unwrap().master);
    }
}
